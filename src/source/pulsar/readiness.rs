//! Decides whether a standby's partition is ready for a failover, for `status` and for a daemon. It does no I/O.
//!
//! The source alone cannot show that. After a reset there, for example, its backlog is replicated and its sync has no
//! error, and yet the standby would deliver none of those messages.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_replicator::pulsar::__private::{Comparison, Difference, Lockout, Mark, Tables};
use tokio::time::Instant;

use super::advice::SwitchAdvice;
use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Readiness, Remedy, Verdict, counted};

/// A daemon allows more if it polls rarely, and `status` has an option.
pub const LAG_MAX: Duration = Duration::from_secs(60);

/// What is known of one partition in both clusters.
pub(crate) struct Evidence<'a> {
    /// The source's name.
    pub(crate) source: &'a str,
    /// Why no replication keeps the standby current.
    pub(crate) replication: Option<Finding>,
    pub(crate) comparison: Result<&'a Comparison, &'a Error>,
    pub(crate) lag: Lag,
    pub(crate) lag_max: Duration,
    /// `None` until the standby has caught up once.
    pub(crate) survey: Option<&'a Result<Survey, Error>>,
}

/// The checks of a cut-over that take too many requests for each round.
#[derive(Clone, Default)]
pub(crate) struct Survey {
    pub(crate) table: Tables,
    pub(crate) lockouts: Vec<Lockout>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lag {
    /// The standby has what the source had at a time within the limit.
    Within,
    /// The standby is behind, and has been watched for less than the limit.
    Unproven,
    Exceeded,
}

/// Measures the lag as the time until the standby reaches a mark, so it needs no cluster's clock.
pub(crate) struct Pursuit {
    /// The next comparison sets a missing one.
    pub(crate) mark: Option<Mark>,
    /// When the mark's positions were read.
    marked: Option<Instant>,
    /// The same for the last mark that was reached.
    reached: Option<Instant>,
    started: Instant,
}

impl Pursuit {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { mark: None, marked: None, reached: None, started: now }
    }

    /// The source's positions were `read` before the comparison.
    pub(crate) fn on_comparison(&mut self, comparison: &Comparison, read: Instant) {
        if comparison.is_switched {
            return *self = Self::new(read);
        }
        self.marked.get_or_insert(read);
        if comparison.has_reached_mark() {
            (self.mark, self.reached) = (None, self.marked.take());
        }
    }

    pub(crate) fn lag(&self, now: Instant, limit: Duration) -> Lag {
        match self.reached {
            _ if now > self.reached.unwrap_or(self.started) + limit => Lag::Exceeded,
            Some(_) => Lag::Within,
            None => Lag::Unproven,
        }
    }
}

impl Survey {
    pub(crate) fn is_clear(&self) -> bool {
        self.table.difference.keys == 0 && !self.lockouts.iter().any(|lockout| lockout.is_certain)
    }
}

/// Only evidence from both clusters makes a partition ready.
pub(crate) fn judge(advice: &SwitchAdvice<'_>, evidence: &Evidence<'_>) -> Verdict {
    let verdict =
        Verdict { readiness: Readiness::Ready, findings: Vec::new(), lag_max: evidence.lag_max };
    let mut judge = Judge { advice, evidence, verdict };
    if evidence.comparison.is_ok_and(|comparison| comparison.is_switched) {
        return Verdict { readiness: Readiness::Switched, ..judge.verdict };
    }
    if let Some(finding) = &evidence.replication {
        let subject = advice.finding("", None, "").subject;
        judge.add(Readiness::NotReady, Finding { subject, ..finding.clone() });
    }
    match evidence.comparison {
        Ok(comparison) => judge.partition(comparison),
        Err(error) => judge.failed("cannot compare the clusters", error),
    }
    match evidence.survey {
        Some(Ok(survey)) => judge.survey(survey),
        Some(Err(error)) => judge.failed("cannot compare the tables and the grants", error),
        None => {}
    }
    if judge.verdict.readiness == Readiness::Ready
        && (evidence.lag != Lag::Within || evidence.survey.is_none())
    {
        judge.add(
            Readiness::Unknown,
            advice.finding("catching-up", None, "the comparison has not finished yet"),
        );
    }
    judge.verdict
}

/// For a partition that only the standby has, with the `backlogs` of its subscriptions. `None` if it delivers nothing.
pub(crate) fn judge_deleted(
    advice: &SwitchAdvice<'_>,
    backlogs: &BTreeMap<String, u64>,
    lag_max: Duration,
) -> Option<Verdict> {
    let describe = |(name, &entries): (&String, &u64)| {
        let detail = format!(
            "the source no longer has the topic, and the standby would deliver {} of it",
            counted(entries, "entry")
        );
        advice.finding("deleted", Some(name), &detail).remedy(advice.unsubscribe(name))
    };
    let findings =
        Vec::from_iter(backlogs.iter().filter(|(_, entries)| **entries > 0).map(describe));
    (!findings.is_empty()).then_some(Verdict { readiness: Readiness::NotReady, findings, lag_max })
}

struct Judge<'a> {
    advice: &'a SwitchAdvice<'a>,
    evidence: &'a Evidence<'a>,
    verdict: Verdict,
}

impl Judge<'_> {
    fn partition(&mut self, comparison: &Comparison) {
        if comparison.is_terminated {
            self.not_ready(
                "terminated",
                None,
                "the topic is terminated at the standby, so no producer can move there",
                [],
            );
        }
        if comparison.unsent > 0 && self.is_overdue() {
            let detail =
                format!("the standby lacks {} of the source", counted(comparison.unsent, "entry"));
            self.not_ready("unsent", None, &self.overdue(&detail), [Remedy::Why]);
        }
        for (name, difference) in &comparison.subscriptions {
            self.losses(name, difference, comparison.is_old_primary);
            self.repeats(name, difference);
            self.waiting(name, difference, comparison.replicates_back);
        }
        for name in &comparison.abandoned {
            let detail = "only the standby has it; its backlog grows there, and can fill a quota that blocks the \
                          producers after a failover";
            self.not_ready("abandoned", Some(name), detail, [self.advice.unsubscribe(name)]);
        }
    }

    fn losses(&mut self, name: &str, difference: &Difference, is_old_primary: bool) {
        let Difference { skipped, missing, is_absent, is_unchecked, ref problem, .. } = *difference;
        if skipped > 0 {
            let detail = format!(
                "the standby would skip up to {} of its backlog, because it has acknowledged them",
                counted(skipped, "entry")
            );
            self.not_ready(
                "ahead",
                Some(name),
                &detail,
                [self.advice.failover(), self.advice.reset(name)],
            );
        } else if missing > 0 {
            let detail = format!(
                "the standby would not deliver {} of its backlog",
                counted(missing, "entry")
            );
            if is_old_primary {
                // `resend` replaces no topic that applications have used.
                let detail = format!(
                    "{detail}; once the standby's stranded messages have arrived at the source, delete the topic at \
                     the standby, and georepl copies it again"
                );
                self.not_ready("undelivered", Some(name), &detail, []);
            } else {
                self.not_ready("undelivered", Some(name), &detail, [Remedy::Recopy]);
            }
        } else if let Some(problem) = problem {
            let readiness = if is_unchecked { Readiness::Unknown } else { Readiness::NotReady };
            self.add(readiness, self.advice.finding("unchecked", Some(name), problem));
        } else if is_unchecked {
            let detail = "an open transaction at the standby, or the length of the backlog, keeps entries from the comparison";
            self.add(Readiness::Unknown, self.advice.finding("unchecked", Some(name), detail));
        } else if is_absent && self.is_overdue() {
            self.not_ready(
                "absent",
                Some(name),
                &self.overdue("the standby lacks the subscription"),
                [Remedy::Why],
            );
        }
    }

    fn repeats(&mut self, name: &str, difference: &Difference) {
        let Difference { unsynced, unmatched, ref exceeded_limit, .. } = *difference;
        let repeated =
            format!("the standby would repeat {}", counted(unsynced, "acknowledged entry"));
        match exceeded_limit {
            _ if unsynced == 0 || !self.is_overdue() => {}
            Some(cause) => {
                self.not_ready("ack-limit", Some(name), &format!("{repeated}; {cause}"), [])
            }
            None => self.not_ready("unsynced", Some(name), &self.overdue(&repeated), [Remedy::Why]),
        }
        if unmatched > 0 {
            let detail = format!(
                "the standby would deliver {} from an earlier topic or a restore, which may have been consumed; \
                 process or skip that backlog at the standby, or delete the topic there and copy it again",
                counted(unmatched, "entry")
            );
            self.not_ready("unmatched", Some(name), &detail, []);
        }
    }

    /// A replication in the other direction may be about to bring them.
    fn waiting(&mut self, name: &str, difference: &Difference, replicates_back: bool) {
        let entries = difference.waiting;
        if entries > 0 && difference.has_left_backlog {
            let detail = format!(
                "the standby has kept a backlog of {} that was not synced before the failover, so the source's \
                 consumers may have missed it; process or skip those messages at the standby",
                counted(entries, "entry")
            );
            return self.not_ready("stranded", Some(name), &detail, []);
        }
        if entries == 0 || (replicates_back && !self.is_overdue()) {
            return;
        }
        let detail = format!(
            "the standby has a backlog of {} that the source lacks, so the source's consumers never get them",
            counted(entries, "entry")
        );
        let removes = (!replicates_back).then_some(self.evidence.source);
        self.not_ready("waiting", Some(name), &detail, [self.advice.replicate_back(removes)]);
    }

    fn survey(&mut self, Survey { table, lockouts }: &Survey) {
        if let Some(keys) = table.describe_keys() {
            let detail = format!(
                "a table view at the standby differs in {keys}; publish each again at the source"
            );
            self.not_ready("table", None, &detail, [Remedy::Recopy]);
        }
        for lockout in lockouts.iter().filter(|lockout| lockout.is_certain || lockout.is_unread) {
            let readiness =
                if lockout.is_certain { Readiness::NotReady } else { Readiness::Unknown };
            self.add(readiness, self.advice.finding("grants", None, &lockout.detail));
        }
    }

    fn failed(&mut self, what: &str, error: &Error) {
        let readiness = if error.kind() == ErrorKind::NotFound {
            Readiness::NotReady
        } else {
            Readiness::Unknown
        };
        self.add(readiness, self.advice.finding("unchecked", None, &format!("{what}: {error}")));
    }

    fn is_overdue(&self) -> bool {
        self.evidence.lag == Lag::Exceeded
    }

    fn overdue(&self, detail: &str) -> String {
        format!("{detail} after more than {} s", self.evidence.lag_max.as_secs())
    }

    fn not_ready<const N: usize>(
        &mut self,
        kind: &str,
        subscription: Option<&str>,
        detail: &str,
        remedies: [Remedy; N],
    ) {
        let finding = self.advice.finding(kind, subscription, detail).variant(kind);
        self.add(Readiness::NotReady, Finding { remedies: remedies.into(), ..finding });
    }

    fn add(&mut self, readiness: Readiness, finding: Finding) {
        self.verdict.readiness = self.verdict.readiness.max(readiness);
        self.verdict.findings.push(finding);
    }
}

#[cfg(test)]
mod tests {
    use Lag::{Exceeded, Unproven, Within};
    use Readiness::{NotReady, Ready, Switched, Unknown};

    use super::*;
    use crate::source::RunOptions;

    fn answer(
        comparison: Result<&Comparison, &Error>,
        change: impl FnOnce(&mut Evidence<'_>),
    ) -> Readiness {
        static SURVEY: std::sync::LazyLock<Result<Survey, Error>> =
            std::sync::LazyLock::new(|| Ok(Survey::default()));
        let mut evidence = Evidence {
            source: "west",
            replication: None,
            comparison,
            lag: Within,
            lag_max: LAG_MAX,
            survey: Some(&SURVEY),
        };
        change(&mut evidence);
        let verdict = judge(
            &SwitchAdvice::new(("persistent://a/b/t", "east"), &RunOptions::default()),
            &evidence,
        );
        assert_eq!(verdict.findings.is_empty(), verdict.readiness.is_healthy(), "{verdict:?}");
        verdict.readiness
    }

    #[test]
    fn each_difference_counts_at_once_or_after_the_lag() {
        type Change = fn(&mut Difference);
        let cases: [(Change, bool, [Readiness; 3]); 10] = [
            (|_| {}, false, [Ready, Unknown, Unknown]),
            (|app| app.unsynced = 1, false, [Ready, Unknown, NotReady]),
            (|app| app.is_absent = true, false, [Ready, Unknown, NotReady]),
            (|app| app.waiting = 1, true, [Ready, Unknown, NotReady]),
            (|app| app.waiting = 1, false, [NotReady; 3]),
            (|app| (app.waiting, app.has_left_backlog) = (1, true), true, [NotReady; 3]),
            (|app| app.skipped = 1, true, [NotReady; 3]),
            (|app| app.missing = 1, false, [NotReady; 3]),
            (|app| app.unmatched = 1, false, [NotReady; 3]),
            (|app| app.is_unchecked = true, false, [Unknown; 3]),
        ];
        for (change, replicates_back, expected) in cases {
            let mut comparison = Comparison { replicates_back, ..Comparison::default() };
            change(comparison.subscriptions.entry("app".into()).or_default());
            let answers = [Within, Unproven, Exceeded]
                .map(|lag| answer(Ok(&comparison), |evidence| evidence.lag = lag));
            assert_eq!(answers, expected, "{comparison:?}");
        }
    }

    #[test]
    fn missing_evidence_is_never_ready() {
        let (equal, outage) =
            (Comparison::default(), Error::new(ErrorKind::Unreachable, "refused"));
        let stop = |evidence: &mut Evidence<'_>| {
            evidence.replication = Some(Finding::new("stopped", "stopped"))
        };
        assert_eq!(answer(Err(&outage), |_| {}), Unknown);
        assert_eq!(answer(Ok(&equal), |evidence| evidence.survey = None), Unknown);
        assert_eq!(answer(Ok(&equal), stop), NotReady);
        assert_eq!(answer(Ok(&Comparison { is_switched: true, ..equal }), stop), Switched);
    }

    #[test]
    fn lag_runs_from_the_last_mark_that_was_reached() {
        let start = Instant::now();
        let (mut pursuit, at) =
            (Pursuit::new(start), |seconds| start + Duration::from_secs(seconds));
        let lags =
            [(0, 1), (10, 0), (20, 1), (61, 1), (70, 0), (90, 1)].map(|(seconds, unsent)| {
                pursuit.on_comparison(&Comparison { unsent, ..Comparison::default() }, at(seconds));
                pursuit.lag(at(seconds), LAG_MAX)
            });
        assert_eq!(lags, [Unproven, Within, Within, Exceeded, Within, Exceeded]);
    }
}
