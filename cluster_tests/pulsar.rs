//! From a cluster to a broker of Pulsar's protocol.

use std::process::Command;
use std::time::{Duration, Instant};

use georepl::replicator::message::Frame;
use georepl_tests::broker::Broker;

use super::{Process, User, address, lines};

const TOPIC: &str = "persistent://public/default/followed";
/// Nothing that works takes so long, on however busy a machine.
const PATIENCE: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread")]
async fn topic_on_a_cluster_is_followed_to_pulsar_by_one_process_after_another() {
    let (user, real, broker) = (User::new(), address(), Broker::start().await);
    let stored = || broker.state().topics.get(TOPIC).cloned().unwrap_or_default();
    let arrived = async |count: u64, Process(replication): &mut Process| {
        let begun = Instant::now();
        while (stored().len() as u64) < count {
            assert_eq!(replication.try_wait().expect("it is a child"), None);
            assert!(begun.elapsed() < PATIENCE, "{} of {count}", stored().len());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let east = format!("{}?timeout=60#east", broker.url());
    let args = ["replicate", "--from", &real, "--to", &east, TOPIC, "--follow"];
    for (first, signal) in [(0, "-KILL"), (1_000, "-TERM")] {
        user.publish(&real, TOPIC, &lines(first, first + 500));
        let mut replication = Process::start(&mut user.georepl(&args));
        arrived(first + 500, &mut replication).await;
        user.publish(&real, TOPIC, &lines(first + 500, first + 1_000));
        arrived(first + 1_000, &mut replication).await;
        let told = Command::new("kill").args([signal, &replication.0.id().to_string()]).status();
        assert!(told.expect("there is a kill").success());
        assert_eq!(replication.0.wait().expect("it ends").success(), signal == "-TERM");
    }
    let lane = &user.report(&args[..6])["topics"][0];
    assert_eq!((&lane["published"], &lane["backlog"]), (&0.into(), &0.into()));
    let payloads =
        stored().into_iter().map(|entry| Frame::parse(entry).expect("a frame").payload());
    assert_eq!(Vec::from_iter(payloads), lines(0, 2_000));
}
