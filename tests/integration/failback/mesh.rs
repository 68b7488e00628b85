//! One region of a mesh is lost and restored.

use std::collections::BTreeSet;

use georepl::admin::Mode;
use georepl::cursor::{ManagedLedgerConfig, Retention};
use georepl::manager::{Rule, Rules, State};
use georepl::replicator::Poison;
use georepl::replicator::verify::Report;

use super::*;

/// Its ledgers have two entries, and are trimmed on request.
fn small(name: &str) -> Arc<Region> {
    let ledgers = ManagedLedgerConfig { ledger_entries_max: 2, ..Default::default() };
    Arc::new(Region::builder().name(name).ledgers(ledgers).in_memory())
}

async fn trim(region: &Region) {
    let topic = region.topic(ORDERS).await.expect("it opens");
    region.set_retention(&topic, Retention::NONE).await.expect("it is stored");
    assert!(topic.ledger().start().get() > 0, "{} trims nothing", region.name());
}

async fn publish_all(region: &Region, payloads: &str) {
    for payload in payloads.split(' ') {
        publish(region, payload).await;
    }
}

/// The payloads without their origins.
async fn payloads(region: &Region) -> String {
    let contents = contents(region).await;
    Vec::from_iter(contents.iter().filter_map(|it| it.split('@').next())).join(" ")
}

async fn verify(from: &Arc<Region>, to: &Arc<Region>) -> Report {
    let admin = Admin::new(Manager::new(from.clone()));
    admin.verify(ORDERS, to.name(), &**to, || ()).await.expect("both are readable")
}

async fn blocked(from: &Arc<Region>, to: &Arc<Region>, cause: &str) {
    for _ in 0..2 {
        let failed = run(from, to, Options::new()).await.failed.expect("it is blocked");
        assert!(failed.contains(cause), "{failed}");
    }
    let why = Admin::new(Manager::new(from.clone())).why(&[]).await.expect("it lists");
    assert!(why.iter().any(|it| it.stuck && it.why.contains(cause)), "{why:?}");
}

async fn seek_to_earliest(from: &Arc<Region>, to: &str) {
    let admin = Admin::new(Manager::new(from.clone()));
    admin.seek(ORDERS, to, StartAt::Earliest, Mode::Force).await.expect("it seeks");
}

/// Starts a rule between every two regions, over links that the returned faults can cut.
async fn start_rules(regions: &[Arc<Region>]) -> (Vec<Manager>, RemoteFaults) {
    let (mut managers, faults) = (Vec::new(), RemoteFaults::new());
    for from in regions {
        let mut rules = Rules::new();
        for to in regions.iter().filter(|to| to.name() != from.name()) {
            let producer = FaultyRemote::new(EmbeddedRemote::new(to.clone()), faults.clone());
            let remote = Remote::new(to.name().clone(), Arc::new(producer));
            rules = rules.remote(remote).rule(Rule::new("*").to(to.name()));
        }
        managers.push(Manager::new(from.clone()));
        managers[managers.len() - 1].apply(rules).await.expect("valid rules");
    }
    (managers, faults)
}

#[tokio::test(start_paused = true)]
async fn every_surviving_message_is_everywhere_once_after_each_loss() {
    lose_regions(1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "thorough: .ci/run"]
async fn thorough_every_surviving_message_is_everywhere_once_after_each_loss() {
    lose_regions(6).await;
}

async fn lose_regions(rounds: usize) {
    let mut random = fastrand::Rng::with_seed(georepl_tests::seed());
    for round in 0..rounds {
        let count = 3 + round % 3;
        let mut regions: Vec<_> = (0..count).map(|n| small(&format!("r{n}"))).collect();
        let mut numbers = 0..;
        let mut publish = async |region: &Region| {
            publish(region, &numbers.next().unwrap().to_string()).await;
        };
        for region in &regions {
            region.topic(ORDERS).await.unwrap();
        }
        for _ in 0..3 {
            for _ in 0..30 {
                let (from, step) = (random.usize(..count), random.usize(1..count));
                publish(&regions[from]).await;
                copy(&regions[from], &regions[(from + step) % count], Options::new()).await;
            }
            let (lost, step) = (random.usize(..count), random.usize(1..count));
            regions[lost] = small(&format!("r{lost}"));
            publish(&regions[(lost + 1) % count]).await;
            copy(&regions[(lost + step) % count], &regions[lost], Options::new().restore()).await;
            publish(&regions[lost]).await;

            let mut surviving = BTreeSet::new();
            for region in &regions {
                surviving.extend(payloads(region).await.split(' ').map(str::to_owned));
            }
            let (managers, faults) = start_rules(&regions).await;
            for _ in 0..random.usize(..200) {
                tokio::task::yield_now().await;
            }
            faults.cut_link();
            // The paused clock advances only when every replicator is waiting.
            tokio::time::sleep(TIMEOUT).await;
            for (manager, region) in managers.iter().zip(&regions) {
                let why = Admin::new(manager.clone()).why(&[]).await.unwrap();
                assert!(why.iter().all(|it| !it.stuck && it.backlog == Some(0)), "{why:?}");
                manager.shutdown().await;
                let stored = payloads(region).await;
                let mut stored: Vec<_> = stored.split(' ').collect();
                stored.sort_unstable();
                assert_eq!(stored, Vec::from_iter(&surviving), "round {round}, {}", region.name());
            }
            for to in &regions {
                let mut matched = 0;
                for from in regions.iter().filter(|from| from.name() != to.name()) {
                    let report = verify(from, to).await;
                    assert_eq!(report.findings, [], "{} to {}", from.name(), to.name());
                    matched += report.matched;
                }
                let copies = contents(to).await;
                let own = format!("@{}", to.name());
                let foreign = copies.iter().filter(|it| it.contains('@') && !it.ends_with(&own));
                assert!(matched >= foreign.count() as u64);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn restored_region_blocks_if_it_has_trimmed_what_a_remote_lacks() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&west, "w1").await;
    copy(&west, &north, Options::new()).await;
    publish_all(&west, "w2 w3 w4 w5").await;
    copy(&west, &east, Options::new()).await;
    let west = small("west");
    for options in [Options::new().restore(), Options::new()] {
        copy(&east, &west, options).await;
    }
    trim(&west).await;
    publish(&west, "w6").await;

    assert_eq!(copy(&west, &east, Options::new()).await, 1);
    blocked(&west, &north, "it lacks the next messages that the remote needs").await;
    assert_eq!(payloads(&north).await, "w1");
    seek_to_earliest(&west, "north").await;
    copy(&west, &north, Options::new()).await;
    assert_eq!(payloads(&north).await, "w1 w5 w6");
}

#[tokio::test(start_paused = true)]
async fn restore_counts_the_lost_entries_that_the_source_has_deleted() {
    let (west, wiped) = (small("west"), region("east"));
    publish_all(&west, "a b c d e").await;
    copy(&west, &region("east"), Options::new()).await;
    trim(&west).await;
    let (manager, options) = (Manager::new(west), Options::new().restore().until_drained());
    let restore =
        manager.start(ORDERS, &Remote::region(wiped.clone()), options).expect("it starts");
    assert_eq!((restore.finished().await.failed, payloads(&wiped).await), (None, "e".into()));
    assert_eq!(Vec::from_iter(manager.dropped().iter().map(|it| it.entries)), [4]);
}

#[tokio::test(start_paused = true)]
async fn third_region_blocks_if_it_has_trimmed_what_the_restore_lacked() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&north, "n1").await;
    copy(&north, &east, Options::new()).await;
    publish_all(&north, "n2 n3").await;
    copy(&north, &west, Options::new()).await;
    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;
    copy(&north, &east, Options::new()).await;
    trim(&north).await;

    blocked(&north, &west, "lacked entries which are trimmed here").await;
    seek_to_earliest(&north, "west").await;
    copy(&north, &west, Options::new()).await;
    assert_eq!(payloads(&west).await, "n1 n3");
}

#[tokio::test(start_paused = true)]
async fn new_cursor_blocks_if_the_entries_after_the_restored_ones_may_be_trimmed() {
    for (start, has_mark) in
        [(Start::Earliest, true), (Start::Earliest, false), (Start::Latest, true)]
    {
        let (west, east, north) = (small("west"), small("east"), small("north"));
        publish(if has_mark { &north } else { &east }, "n1").await;
        if has_mark {
            copy(&north, &east, Options::new()).await;
        } else {
            copy(&east, &north, Options::new()).await;
        }
        copy(&east, &west, Options::new().restore()).await;
        publish_all(&north, "n2 n3").await;
        copy(&north, &east, Options::new()).await;
        // A handshake moves the cursor that a receiving topic has.
        copy(&east, &north, Options::new()).await;
        trim(&north).await;
        if start == Start::Latest {
            assert_eq!(copy(&north, &west, Options::new().start(start)).await, 0);
            continue;
        }
        blocked(&north, &west, "lacked entries which are trimmed here").await;
        seek_to_earliest(&north, "west").await;
        copy(&north, &west, Options::new()).await;
        assert_eq!(payloads(&west).await, "n1 n3");
    }
}

#[tokio::test(start_paused = true)]
async fn restored_region_blocks_if_it_has_trimmed_what_a_second_restore_lacked() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&north, "n1").await;
    copy(&north, &east, Options::new()).await;
    publish_all(&north, "n2 n3").await;
    copy(&north, &west, Options::new()).await;
    let north = small("north");
    copy(&west, &north, Options::new().restore()).await;
    copy(&north, &west, Options::new()).await;
    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;
    copy(&north, &east, Options::new()).await;
    copy(&east, &north, Options::new()).await;
    trim(&north).await;
    blocked(&north, &west, "lacked entries which are trimmed here").await;
}

#[tokio::test(start_paused = true)]
async fn topic_that_is_terminated_on_both_sides_stays_idle() {
    let (west, north) = (small("west"), small("north"));
    publish(&north, "n1").await;
    let manager = Manager::new(north.clone());
    let replication = manager.start(ORDERS, &Remote::region(west.clone()), Options::new()).unwrap();
    replication.drained().await.unwrap();
    for region in [&west, &north] {
        region.topic(ORDERS).await.unwrap().ledger().terminate().await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    assert_eq!(replication.snapshot().state, State::Idle);
}

#[tokio::test(start_paused = true)]
async fn remote_that_is_restored_and_terminated_is_not_taken_for_complete() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&north, "n1").await;
    copy(&north, &east, Options::new()).await;
    publish(&north, "n2").await;
    copy(&north, &west, Options::new()).await;
    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;
    west.topic(ORDERS).await.unwrap().ledger().terminate().await.unwrap();
    blocked(&north, &west, "terminated").await;
    let admin = Admin::new(Manager::new(north.clone()));
    admin.clear_backlog(ORDERS, "west", Mode::Force).await.unwrap();
    assert_eq!(copy(&north, &west, Options::new()).await, 0);
}

#[tokio::test(start_paused = true)]
async fn region_that_never_published_notices_a_restored_and_terminated_remote() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&west, "w1").await;
    copy(&west, &east, Options::new()).await;
    publish(&west, "w2").await;
    copy(&west, &north, Options::new()).await;
    copy(&north, &west, Options::new()).await;
    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;
    west.topic(ORDERS).await.unwrap().ledger().terminate().await.unwrap();
    blocked(&north, &west, "terminated").await;
}

#[tokio::test(start_paused = true)]
async fn topic_that_only_connected_before_its_restore_continues() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish_all(&west, "w1 w2").await;
    copy(&west, &north, Options::new()).await;
    let west = small("west");
    west.topic(ORDERS).await.unwrap();
    copy(&west, &east, Options::new()).await;
    copy(&north, &west, Options::new().restore()).await;
    copy(&west, &east, Options::new()).await;
    copy(&east, &west, Options::new()).await;
    assert_eq!(payloads(&east).await, "w1 w2");
}

#[tokio::test(start_paused = true)]
async fn topic_that_was_used_before_its_restore_blocks_in_both_directions() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish_all(&west, "w1 w2").await;
    copy(&west, &north, Options::new()).await;
    let west = small("west");
    publish(&west, "w3").await;
    copy(&west, &east, Options::new()).await;
    Admin::new(Manager::new(west.clone())).delete(ORDERS, Mode::Force).await.unwrap();
    copy(&north, &west, Options::new().restore()).await;
    for (from, to) in [(&west, &east), (&east, &west)] {
        blocked(from, to, "before the topic was restored").await;
        let manager = Manager::new(from.clone());
        let following = manager.start(ORDERS, &Remote::region(to.clone()), Options::new()).unwrap();
        tokio::time::sleep(Duration::from_millis(400)).await;
        assert_eq!(following.snapshot().state, State::Blocked, "{:?}", following.snapshot());
        manager.shutdown().await;
        seek_to_earliest(from, to.name()).await;
    }
    publish(&west, "w4").await;
    for (from, to) in [(&west, &east), (&east, &west), (&west, &north)] {
        copy(from, to, Options::new()).await;
    }
    for region in [&east, &north] {
        assert_eq!(payloads(region).await.matches("w4").count(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_that_the_restorer_has_trimmed_is_not_skipped() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&north, "n1").await;
    copy(&north, &west, Options::new()).await;
    publish_all(&north, "n2 n3 n4 n5").await;
    for _ in 0..2 {
        copy(&north, &east, Options::new()).await;
    }
    trim(&east).await;
    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;
    blocked(&north, &west, "restore it from this region").await;
}

#[tokio::test(start_paused = true)]
async fn origin_that_both_sides_have_trimmed_continues() {
    continue_after_trims("").await;
    continue_after_trims("e4 ").await;
}

/// The restore has only the `retained` message.
async fn continue_after_trims(retained: &str) {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&north, "n1").await;
    publish_all(&east, "e1").await;
    for (from, to) in [(&north, &west), (&north, &east)] {
        copy(from, to, Options::new()).await;
    }
    publish_all(&east, "e2 e3").await;
    for (from, to) in [(&east, &north), (&north, &west), (&north, &east), (&east, &north)] {
        copy(from, to, Options::new()).await;
    }
    trim(&east).await;
    trim(&north).await;
    if !retained.is_empty() {
        publish(&east, retained.trim()).await;
    }
    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;
    publish(&north, "n2").await;
    assert_eq!(copy(&north, &west, Options::new()).await, 1);
    assert_eq!(payloads(&west).await, format!("{retained}n2"));
}

#[tokio::test(start_paused = true)]
async fn region_that_replaces_the_lost_one_without_a_restore_is_a_different_log() {
    let (west, east) = (small("west"), small("east"));
    publish(&west, "w1").await;
    copy(&west, &east, Options::new()).await;
    let west = small("west");
    publish_all(&west, "x1 x2 x3").await;
    trim(&west).await;
    blocked(&west, &east, "the source lost data").await;
    seek_to_earliest(&west, "east").await;
    assert_eq!(copy(&west, &east, Options::new()).await, 1);
}

#[tokio::test(start_paused = true)]
async fn other_regions_wait_for_an_interrupted_restore() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish_all(&north, "n1 n2 n3 n4").await;
    copy(&north, &east, Options::new()).await;
    let (manager, slowly) =
        (Manager::new(east.clone()), Options::new().entry_rate(1.try_into().unwrap()));
    let restore = manager.start(ORDERS, &Remote::region(west.clone()), slowly.restore()).unwrap();
    until(|| restore.progress().published > 0).await;
    manager.shutdown().await;
    assert!(restore.progress().published < 4);

    publish(&north, "n5").await;
    for (from, to) in [(&north, &west), (&west, &north)] {
        let failed = run(from, to, Options::new()).await.failed.unwrap();
        assert!(failed.contains("is being restored from east"), "{failed}");
    }
    let manager = Manager::new(north.clone());
    let waiting = manager.start(ORDERS, &Remote::region(west.clone()), Options::new()).unwrap();
    until(|| waiting.progress().why.contains("is being restored from east")).await;
    copy(&east, &west, Options::new()).await;
    until(|| waiting.progress().published > 0).await;
    assert_eq!(payloads(&west).await, "n1 n2 n3 n4 n5");
}

#[tokio::test(start_paused = true)]
async fn seek_repeats_restored_messages_and_a_new_cursor_does_not() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&north, "n1").await;
    copy(&north, &east, Options::new()).await;
    copy(&east, &west, Options::new().restore()).await;
    assert_eq!(copy(&north, &west, Options::new()).await, 0);
    let admin = Admin::new(Manager::new(north.clone()));
    admin.remove_remote("west", &[], Mode::Force).await.unwrap();
    assert_eq!(copy(&north, &west, Options::new()).await, 0);
    assert_eq!(verify(&north, &west).await.matched, 1);

    seek_to_earliest(&north, "west").await;
    assert_eq!(copy(&north, &west, Options::new()).await, 1);
    assert_eq!(verify(&north, &west).await.repeated, 1);
}

#[tokio::test(start_paused = true)]
async fn start_at_latest_holds_for_a_remote_that_was_restored() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&east, "e1").await;
    copy(&east, &west, Options::new().restore()).await;
    publish(&north, "n1").await;
    assert_eq!(copy(&north, &west, Options::new().start(Start::Latest)).await, 0);
    publish(&north, "n2").await;
    assert_eq!(copy(&north, &west, Options::new()).await, 1);
}

#[tokio::test(start_paused = true)]
async fn middle_of_a_chain_is_restored_without_repeats_at_either_end() {
    let ([a, b, c, d], forward) = (["a", "b", "c", "d"].map(small), Options::new().forward());
    for (payload, ends) in [("a1", &[&c, &d][..]), ("a2", &[&c]), ("a3", &[])] {
        publish(&a, payload).await;
        copy(&a, &b, forward).await;
        for end in ends {
            copy(&b, end, forward).await;
        }
    }
    let b = small("b");
    copy(&c, &b, Options::new().restore()).await;
    for (from, to, published) in [(&a, &b, 1), (&b, &c, 1), (&b, &d, 2)] {
        assert_eq!(copy(from, to, forward).await, published);
        assert_eq!(payloads(to).await, "a1 a2 a3");
        assert_eq!(verify(from, to).await.faults(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn verify_finds_missing_restored_and_forwarded_entries() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish_all(&west, "w1 w2").await;
    copy(&west, &east, Options::new()).await;
    copy(&east, &north, Options::new().forward()).await;
    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;
    for (from, to) in [(&east, &north), (&east, &west), (&west, &east)] {
        let report = verify(from, to).await;
        assert_eq!((report.matched, report.findings), (2, vec![]));
    }
    for name in ["north", "west"] {
        assert_eq!(verify(&east, &small(name)).await.missing, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn drain_includes_the_entries_of_a_rewind() {
    let (west, east, north) = (region("west"), region("east"), region("north"));
    publish(&north, "n0").await;
    copy(&north, &east, Options::new()).await;
    publish_all(&north, &["n"; 50].join(" ")).await;
    copy(&north, &west, Options::new()).await;
    let west = region("west");
    copy(&east, &west, Options::new().restore()).await;
    assert_eq!(copy(&north, &west, Options::new().entry_rate(5.try_into().unwrap())).await, 50);
}

#[tokio::test(start_paused = true)]
async fn messages_that_the_restorer_never_received_block_unless_the_remote_never_did() {
    for start_of_west in [Start::Earliest, Start::Latest] {
        let (west, east, north) = (small("west"), small("east"), small("north"));
        publish_all(&north, "n1 n2 n3").await;
        copy(&north, &west, Options::new().start(start_of_west)).await;
        copy(&north, &east, Options::new().start(Start::Latest)).await;
        publish(&north, "n4").await;
        for to in [&west, &east] {
            copy(&north, to, Options::new()).await;
        }
        let west = small("west");
        copy(&east, &west, Options::new().restore()).await;
        if start_of_west == Start::Latest {
            assert_eq!(copy(&north, &west, Options::new()).await, 0);
            continue;
        }
        blocked(&north, &west, "never received some messages which this topic has").await;
        Admin::new(Manager::new(west.clone())).delete(ORDERS, Mode::Force).await.unwrap();
        copy(&north, &west, Options::new().restore()).await;
        assert_eq!(copy(&east, &west, Options::new()).await, 0);
        assert_eq!(payloads(&west).await, "n1 n2 n3 n4");
    }
}

/// The region that has the name now.
struct Replaceable(parking_lot::Mutex<Arc<Region>>);

#[async_trait::async_trait]
impl EmbeddedTopics for Replaceable {
    async fn topic(&self, name: &str) -> Result<georepl::replicator::EmbeddedTopic, Arc<str>> {
        let region = self.0.lock().clone();
        region.topic(name).await
    }
}

#[tokio::test(start_paused = true)]
async fn idle_and_blocked_replications_resume_after_a_restore() {
    for north_is_blocked in [false, true] {
        let (west, east, north) = (small("west"), small("east"), small("north"));
        let place = Arc::new(Replaceable(west.clone().into()));
        let to_west = Remote::new("west", Arc::new(EmbeddedRemote::new(place.clone())));
        publish(&west, "w1").await;
        copy(&west, &north, Options::new()).await;
        publish(&north, "n1").await;
        publish(&east, "e1").await;
        let of_north = Manager::new(north.clone());
        let from_north = of_north.start(ORDERS, &to_west, Options::new()).unwrap();
        until(|| from_north.snapshot().state == State::Idle && from_north.why().is_none()).await;

        let west = small("west");
        west.topic(ORDERS).await.unwrap();
        *place.0.lock() = west.clone();
        let of_west = Manager::new(west.clone());
        let from_west =
            of_west.start(ORDERS, &Remote::region(north.clone()), Options::new()).unwrap();
        until(|| from_west.snapshot().state == State::Blocked).await;
        if north_is_blocked {
            publish(&north, "n2").await;
            until(|| from_north.snapshot().state == State::Blocked).await;
        }
        copy(&east, &west, Options::new().restore()).await;
        let expected = if north_is_blocked { "e1 w1 n1 n2" } else { "e1 w1 n1" };
        let stored = west.topic(ORDERS).await.unwrap();
        until(|| stored.ledger().end().get() == expected.split(' ').count() as u64).await;
        assert_eq!(payloads(&west).await, expected);
        from_west.drained().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn idle_replication_notices_by_itself_that_its_remote_was_replaced() {
    for (is_terminated, is_restored) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let (west, east, north) = (small("west"), small("east"), small("north"));
        let place = Arc::new(Replaceable(west.into()));
        let to_west = Remote::new("west", Arc::new(EmbeddedRemote::new(place.clone())));
        publish(&north, "n1").await;
        copy(&north, &east, Options::new()).await;
        publish(&north, "n2").await;
        if is_terminated {
            north.topic(ORDERS).await.unwrap().ledger().terminate().await.unwrap();
        }
        let manager = Manager::new(north.clone());
        let from_north = manager.start(ORDERS, &to_west, Options::new()).unwrap();
        until(|| from_north.snapshot().state == State::Idle && from_north.why().is_none()).await;

        let west = small("west");
        if is_restored {
            copy(&east, &west, Options::new().restore()).await;
        }
        *place.0.lock() = west.clone();
        tokio::time::sleep(Duration::from_secs(6 * 60)).await;
        assert_eq!(from_north.snapshot().needs_operator, !is_restored);
        if !is_restored {
            copy(&east, &west, Options::new().restore()).await;
            tokio::time::sleep(Duration::from_secs(6 * 60)).await;
        }
        assert_eq!(payloads(&west).await, "n1 n2");
    }
}

#[tokio::test(start_paused = true)]
async fn region_that_was_ahead_returns_nothing_over_a_hole() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&west, "w1").await;
    copy(&west, &east, Options::new()).await;
    publish_all(&west, "w2 w3 w4 w5").await;
    // The second handshake lets retention pass the received entries.
    for _ in 0..2 {
        copy(&west, &north, Options::new()).await;
    }
    trim(&north).await;
    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;

    blocked(&north, &west, "lacked entries which are trimmed here").await;
    seek_to_earliest(&north, "west").await;
    copy(&north, &west, Options::new()).await;
    assert_eq!(payloads(&west).await, "w1 w5");
}

#[tokio::test(start_paused = true)]
async fn restorer_that_is_lost_next_gets_the_restored_messages_back() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&west, "w1").await;
    copy(&west, &north, Options::new()).await;
    publish(&west, "w2").await;
    copy(&west, &east, Options::new()).await;
    let (west, new_east) = (small("west"), small("east"));
    copy(&east, &west, Options::new().restore()).await;
    copy(&north, &new_east, Options::new().restore()).await;
    copy(&west, &new_east, Options::new()).await;
    assert_eq!(payloads(&new_east).await, "w1 w2");
}

#[tokio::test(start_paused = true)]
async fn interrupted_catch_up_sends_a_message_that_the_restorer_had_out_of_order() {
    let (west, east, north) = (small("west"), small("east"), small("north"));
    publish(&west, "w1").await;
    copy(&west, &north, Options::new()).await;
    publish_all(&west, "w2 w3 w4").await;
    let faults = RemoteFaults::new();
    let w2 = entries(west.topic(ORDERS).await.unwrap().ledger()).await[1].position;
    faults.refuse_position(w2);
    let producer = FaultyRemote::new(EmbeddedRemote::new(east.clone()), faults.clone());
    let (manager, options) =
        (Manager::new(west), Options::new().poison(Poison::Quarantine { after: 1 }));
    let to_east = manager.start(ORDERS, &Remote::new("east", Arc::new(producer)), options).unwrap();
    to_east.drained().await.unwrap();
    faults.allow_position(w2);
    Admin::new(manager.clone()).release(ORDERS, "east", w2, Mode::Force).await.unwrap();
    to_east.drained().await.unwrap();
    assert_eq!(payloads(&east).await, "w1 w3 w4 w2");

    let west = small("west");
    copy(&east, &west, Options::new().restore()).await;
    let (manager, slowly) =
        (Manager::new(west.clone()), Options::new().entry_rate(1.try_into().unwrap()));
    let to_north = manager.start(ORDERS, &Remote::region(north.clone()), slowly).unwrap();
    until(|| to_north.progress().published > 0).await;
    manager.shutdown().await;
    assert!(to_north.progress().published < 3);
    copy(&west, &north, Options::new()).await;
    assert_eq!(payloads(&north).await, "w1 w3 w4 w2");
}
