use super::*;

fn paused(topics: &str) -> Vec<Finding> {
    let paused = Finding::new("paused", "paused").remote("east").remedy(Remedy::Resume);
    topics.split(' ').map(|topic| paused.clone().topic(topic)).collect()
}

fn all(topics: &str) -> Selection {
    Selection { topics: topics.split(' ').map(|it| (it.into(), None)).collect(), ..<_>::default() }
}

fn command(findings: &[Finding], selection: Selection, limit: usize) -> String {
    let scope = Scope { selection: Some(selection), ..Scope::default() };
    group(findings)[0].steps(&scope, limit)[0].commands.join("\n")
}

#[test]
fn causes_share_a_line_by_their_variant_and_not_by_their_wording() {
    let findings = [
        Finding::with_figures("failed", "40 are lost").topic("a"),
        Finding::new("failed", "HTTP 401").topic("b"),
        Finding::with_figures("failed", "one is lost").topic("c"),
        Finding::new("failed", "HTTP 500").topic("d-partition-0"),
        Finding::new("failed", "HTTP 500").topic("d-partition-1"),
    ];
    let [failed] = &group(&findings)[..] else { panic!("they have one kind") };
    assert_eq!(
        failed.lines(3),
        ["a, c: for example in a: 40 are lost", "b: HTTP 401", "d (2 partitions): HTTP 500"]
    );
    assert_eq!(
        failed.lines(1),
        ["a and 1 more: for example in a: 40 are lost", "and 3 more findings of this kind"]
    );
}

#[test]
fn message_that_names_its_topic_is_one_cause() {
    let findings = ["t1", "t10"]
        .map(|it| Finding::new("failed", format!("x/{it} is denied")).topic(&*format!("n/{it}")));
    assert_eq!(group(&findings)[0].lines(9), ["n/t1, n/t10: for example in t1: x/t1 is denied"]);
}

#[test]
fn line_adds_up_the_backlogs_and_leaves_out_the_topics_without_one() {
    let mut findings = paused("a b c");
    findings.iter_mut().zip([700, 33, 0]).for_each(|(it, entries)| it.backlog = Some(entries));
    assert_eq!(
        group(&findings)[0].lines(9),
        ["a, b to east: 733 entries behind: paused", "c to east: 0 entries behind: paused"]
    );
}

#[test]
fn command_selects_the_whole_group_and_nothing_else() {
    const TWO: &str = "t-partition-0 t-partition-1";
    let named = Selection { named: TWO.split(' ').map(Into::into).collect(), ..all(TWO) };
    let matching = |glob: &str, topics| Selection { matching: vec![glob.into()], ..all(topics) };
    for (topics, selection, expected) in [
        (TWO, all(TWO), "t"),
        (TWO, matching("t*", TWO), "t"),
        (TWO, matching("t-partition-?", TWO), TWO),
        (TWO, named, TWO),
        (TWO, all("t-partition-0 t-partition-1 t-partition-2"), TWO),
        (TWO, all("t t-partition-0 t-partition-1"), TWO),
        ("a b c d", all("a b c d"), ""),
        ("a b c d", matching("?", "a b c d"), "--match '?'"),
        ("a b c d", all("a b c d e"), "a b c d"),
        ("n/a n/b n/c n/d", all("n/a n/b n/c n/d o/a"), "--match 'n/*'"),
        ("n/a n/b n/c n/d", matching("*/?", "n/a n/b n/c n/d o/a"), "n/a n/b n/c n/d"),
    ] {
        let expected = format!("georepl resume --remote east {expected}");
        assert_eq!(command(&paused(topics), selection, 9), expected.trim_end());
    }
    assert_eq!(command(&paused("a b c d"), all("a b c d e"), 3), "georepl why --verbose");
}

#[test]
fn combined_finding_does_not_repeat_the_clauses_that_a_stop_has_quoted() {
    let stop = Finding::new("stopped", "it stopped: the remote lost data; fix that first");
    let loss = Finding::new("loss", "the remote lost data; 5 entries cannot be resent");
    let combined = stop.and(loss.clone()).and(loss).detail;
    assert_eq!(
        combined,
        "it stopped: the remote lost data; fix that first; 5 entries cannot be resent"
    );
}
