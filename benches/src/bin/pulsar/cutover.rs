//! How long applications are down for `cutover`, on partitions whose replication has caught up.
//!
//! Each partition has ten messages and two subscriptions, of which one has consumed none. The limit is
//! curl reading each partition's `stats` and `internalStats` once from both clusters.

use std::path::Path;
use std::process::{Command, Stdio};

use georepl_benches::binary::run;
use georepl_benches::{Failed, Figure, Report, Unit, count, cpu_of, progress, spread};

use super::like_for_like::{Process, namespace};
use super::{Case, Clusters};

const PARTITIONS_PER_TOPIC: u64 = 10;
const MESSAGES_PER_PARTITION: u64 = 10;

pub(crate) fn measure(binary: &Path, partitions: u64, report: &mut Report) -> Result<(), Failed> {
    let (clusters, topics) = (Clusters::up(), partitions.div_ceil(PARTITIONS_PER_TOPIC));
    let (first, partitions) = (clusters.topic("west"), topics * PARTITIONS_PER_TOPIC);
    clusters.java(format!("admin west delete {first}"));
    let namespace = namespace(&first);
    clusters.java(format!("admin west retain {namespace}"));
    clusters.java(format!("admin west ttl {namespace} 86400"));
    let progress = progress(topics as usize + 2 * report.rounds);
    for topic in (0..topics).map(|it| format!("{first}{it}")) {
        clusters.java(format!("admin west partitioned {topic} {PARTITIONS_PER_TOPIC}"));
        for subscription in ["behind", "current"] {
            clusters.java(format!("admin west subscribe {topic} {subscription}"));
        }
        let entries = PARTITIONS_PER_TOPIC * MESSAGES_PER_PARTITION;
        clusters.produce(&topic, Case { bytes: 1 << 10, batch: 1, entries });
        clusters.java(format!("admin west clear {topic} current"));
        progress.inc(1);
    }
    let variable = |cluster: &str, name| {
        clusters.servers.variable(&format!("{}_{name}", cluster.to_uppercase()))
    };
    let [from, to] = ["west", "east"]
        .map(|it| format!("{}?admin={}#{it}", variable(it, "BROKER"), variable(it, "ADMIN")));
    let georepl = |words: &str| {
        let mut command = Command::new(binary);
        command.args(words.split(' ')).args([
            "--from",
            &from,
            "--to",
            &to,
            "--match",
            &format!("{namespace}/*"),
        ]);
        command.stdout(Stdio::null());
        command
    };
    let mut curl = Command::new("curl");
    curl.args(["-sSfZ", "--no-progress-meter", "--parallel-max", "32", "--noproxy", "*"])
        .stdout(Stdio::null());
    curl.args(["west", "east"].map(|it| {
        let partitions = format!("t[0-{}]-partition-[0-{}]", topics - 1, PARTITIONS_PER_TOPIC - 1);
        format!(
            "{}/admin/v2/persistent/{namespace}/{partitions}/{{stats,internalStats}}",
            variable(it, "ADMIN")
        )
    }));
    let clusters_cpu = || {
        Ok::<_, Failed>(
            cpu_of(variable("west", "PID").parse()?)? + cpu_of(variable("east", "PID").parse()?)?,
        )
    };
    run(&mut [&mut georepl("replicate --policies --subscriptions")], partitions)?;
    for (what, follows) in [("replicate has ended", false), ("replicate --follow runs", true)] {
        let follower =
            follows.then(|| georepl("replicate --policies --subscriptions --follow").spawn());
        let _follower = follower.transpose()?.map(Process);
        // It starts its topics in order.
        let last = format!(
            "admin west stats {first}{}-partition-{}",
            (0..topics).map(|it| it.to_string()).max().unwrap_or_default(),
            PARTITIONS_PER_TOPIC - 1
        );
        while follows
            && clusters.java(last.clone())["subscriptions"]["georepl.east"]["consumers"][0]
                .is_null()
        {
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        let mut rounds = Vec::new();
        for _ in 0..report.rounds {
            let before = clusters_cpu()?;
            let usage = run(&mut [&mut georepl("cutover")], partitions)?;
            let (theirs, limit) =
                (clusters_cpu()? - before, run(&mut [&mut curl], partitions)?.sample.wall);
            let [wall, own, theirs] =
                [usage.sample.wall, usage.sample.cpu, theirs].map(|it| it.as_nanos() as f64);
            rounds.push([
                wall,
                wall / limit.as_nanos() as f64,
                own,
                theirs,
                usage.peak_bytes as f64,
            ]);
            progress.inc(1);
        }
        let figures = [
            ("time to GO", Unit::Nanoseconds),
            ("time to GO ÷ curl", Unit::Ratio),
            ("processor time of cutover", Unit::Nanoseconds),
            ("processor time of both clusters", Unit::Nanoseconds),
            ("peak resident memory", Unit::Bytes),
        ];
        for (index, (name, unit)) in figures.into_iter().enumerate() {
            let what = format!("{} partitions, {what}: {name}", count(partitions));
            report.figures.push(Figure {
                what,
                unit,
                value: spread(rounds.iter().map(|it| it[index])),
            });
        }
    }
    progress.finish_and_clear();
    Ok(())
}
