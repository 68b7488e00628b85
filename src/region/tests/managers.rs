//! Several managers on one shared region.

use tokio::time::{sleep, timeout};

use super::*;
use crate::manager::{Remote, Rule, Rules, State};
use crate::{Admin, Manager};

async fn until(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(300), wait).await.expect("the condition becomes true");
}

#[tokio::test(start_paused = true)]
async fn manager_finds_another_process_s_topic_and_takes_it_over_when_it_is_released() {
    let (memory, store) = (in_memory(4), Arc::new(MemoryMetadataStore::new()));
    let other = opened_beside_others(&memory, &store);
    let manager = Manager::new(Arc::new(opened_beside_others(&memory, &store)));
    let east = region("east");
    let rules = Rules::new().remote(Remote::region(east.clone())).rule(Rule::new("*").to("east"));
    manager.apply(rules).await.unwrap();
    other.topic(TOPIC).await.unwrap().publish(message(0)).await.unwrap();
    until(async || manager.snapshot().iter().any(|it| it.state == State::OwnedElsewhere)).await;

    sleep(Duration::from_secs(600)).await;
    let waiting = manager.snapshot().remove(0);
    assert!(!waiting.needs_operator && waiting.counters.restarts == 0, "{waiting:?}");
    let admin = Admin::new(manager.clone());
    let why = admin.why(&[]).await.unwrap().remove(0);
    assert_eq!((why.reason.as_str(), why.stuck), ("owned-elsewhere", false));
    assert!(admin.status(&[]).await.unwrap().healthy);

    other.close().await.unwrap();
    manager.replications()[0].drained().await.unwrap();
    assert_eq!(payloads(&east.topic(TOPIC).await.unwrap()).await, [payload(0)]);
}

#[tokio::test(start_paused = true)]
async fn topic_that_another_process_deletes_is_dropped_and_not_created_again() {
    let (memory, store) = (in_memory(4), Arc::new(MemoryMetadataStore::new()));
    let other = opened_beside_others(&memory, &store);
    let topic = other.topic(TOPIC).await.unwrap();
    let manager = Manager::new(Arc::new(opened_beside_others(&memory, &store)));
    let rules = Rules::new().remote(Remote::region(region("east"))).rule(Rule::new("*").to("east"));
    manager.apply(rules).await.unwrap();
    until(async || manager.snapshot()[0].state == State::OwnedElsewhere).await;
    other.delete_topic(&topic).await.unwrap();
    sleep(Duration::from_secs(600)).await;
    assert_eq!((manager.snapshot().len(), other.topics().await.unwrap().len()), (0, 0));
}
