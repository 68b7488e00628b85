//! The limit of the rate.

use std::num::NonZeroU32;

use tokio::time::Instant;

use super::*;

#[tokio::test(start_paused = true)]
async fn backlog_moves_at_its_rate_says_so_and_saves_nothing_up_while_idle() {
    for rate in [1, 50, 2_000] {
        let large = async || topic_with(ManagedLedgerConfig::default()).await.0;
        let (west, east) = (large().await, large().await);
        let cursor = ManagedCursor::open(west.ledger(), "east", StartAt::Earliest).await.unwrap();
        let mut config = ReplicatorConfig::new("west", "east", TOPIC);
        config.limits.entries_per_second = NonZeroU32::new(rate);
        let remote = Arc::new(EmbeddedRemote::new(Arc::new(OneTopic(east))));
        let replicator = Replicator::builder(config).build(cursor, remote).await.unwrap();
        replicator.start();
        tokio::time::advance(Duration::from_secs(3_600)).await;

        let begun = Instant::now();
        publish(&west, 0..6 * u64::from(rate) + 1).await;
        until("the limit", || replicator.why().reason == Reason::RateLimited).await;
        assert!(matches!(replicator.why().wake, Wake::Timer(_)));
        replicator.drained().await.unwrap();
        assert!((5_900..6_200).contains(&begun.elapsed().as_millis()), "{:?}", begun.elapsed());
        assert_eq!(replicator.shared().wake(), None);
    }
}
