//! From a cluster to a broker of Pulsar's protocol.

use std::time::{Duration, Instant};

use bytes::Bytes;
use georepl::replicator::message::Frame;
use georepl_tests::broker::Broker;

use super::{Process, User, address, lines};

/// Nothing that works takes so long, on however busy a machine.
const PATIENCE: Duration = Duration::from_secs(180);

fn stored(broker: &Broker, topic: &str) -> Vec<Bytes> {
    let state = broker.state();
    let entries =
        state.topics.get(&format!("persistent://public/default/{topic}")).into_iter().flatten();
    entries.map(|entry| Frame::parse(entry.clone()).expect("a frame").payload()).collect()
}

impl Process {
    fn signal(&self, signal: &str) {
        georepl_tests::signal(self.0.id(), signal);
    }

    /// Waits until the broker has so many lines, in order and once.
    async fn brings(&mut self, broker: &Broker, topic: &str, count: u64) {
        let begun = Instant::now();
        while (stored(broker, topic).len() as u64) < count {
            assert_eq!(self.0.try_wait().expect("it is a child"), None);
            assert!(begun.elapsed() < PATIENCE, "{} of {count}", stored(broker, topic).len());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(stored(broker, topic), lines(0, count));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_on_a_cluster_is_followed_to_pulsar_by_one_process_after_another() {
    let (user, real, broker) = (User::new(), address(), Broker::start().await);
    let (east, topic) = (format!("{}?timeout=60#east", broker.url()), "followed");
    let args = ["replicate", "--from", &real, "--to", &east, topic, "--follow"];
    for (first, signal) in [(0, "KILL"), (1_000, "TERM")] {
        user.publish(&real, topic, &lines(first, first + 500));
        let mut replication = Process::start(&mut user.georepl(&args));
        replication.brings(&broker, topic, first + 500).await;
        user.publish(&real, topic, &lines(first + 500, first + 1_000));
        replication.brings(&broker, topic, first + 1_000).await;
        replication.signal(signal);
        assert_eq!(replication.0.wait().expect("it ends").success(), signal == "TERM");
    }
    let lane = &user.report(&args[..6])["topics"][0];
    assert_eq!((&lane["published"], &lane["backlog"]), (&0.into(), &0.into()));
    assert_eq!(stored(&broker, topic), lines(0, 2_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_stood_still_beyond_its_session_brings_what_was_published_elsewhere() {
    let (here, elsewhere, real, broker) =
        (User::new(), User::new(), address(), Broker::start().await);
    let (east, topic) = (format!("{}?timeout=60#east", broker.url()), "taken");
    here.publish(&real, topic, &lines(0, 100));
    let args = ["replicate", "--from", &real, "--to", &east, topic, "--follow"];
    // Beforehand, since a follower whose cursor has something left to store would find out by that.
    here.answer(&args[..6]);
    broker.state().heard.clear();
    let (mut replication, begun) = (Process::start(&mut here.georepl(&args)), Instant::now());
    let is_idle = || {
        String::from_utf8_lossy(&here.run(&["why", "--region", &real, topic]).stdout)
            .contains("waiting for new entries")
    };
    // Asked before the follower holds the region, `why` would hold it.
    while broker.state().heard.is_empty() || !is_idle() {
        assert!(begun.elapsed() < PATIENCE, "it does not begin");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    replication.signal("STOP");
    elsewhere.publish(&real, topic, &lines(100, 150));
    replication.signal("CONT");
    replication.brings(&broker, topic, 150).await;
    replication.signal("TERM");
    assert!(replication.0.wait().expect("it ends").success());
}
