//! Claims that end with their session.

use georepl_storage::fault::{FaultStore, StoreFault};

use super::*;

/// As ZooKeeper ends a session of which it hears nothing.
async fn end_session(store: &MemoryMetadataStore) {
    for claim in store.children("owners").await.unwrap() {
        let key = format!("owners/{claim}");
        let claim = store.get(&key).await.unwrap().unwrap();
        store.delete(&key, claim.version).await.unwrap();
    }
}

#[tokio::test]
async fn opening_whose_claim_ended_unnoticed_is_fenced_and_refused_by_the_name_of_the_next() {
    let (memory, store) = (in_memory(4), Arc::new(MemoryMetadataStore::new()));
    let first = opened_beside_others(&memory, &store);
    let second = opened_beside_others(&memory, &store);
    first.topic(TOPIC).await.unwrap().publish(message(0)).await.unwrap();
    end_session(&store).await;

    let stale = first.topics.places()[0].lock().await.clone().unwrap();
    let topic = second.topic(TOPIC).await.unwrap();
    stale.publish(message(1)).await.expect_err("it is fenced");
    let refused = first.topic(TOPIC).await.unwrap_err();
    assert!(refused.contains("is owned by process"), "{refused}");
    topic.publish(message(2)).await.unwrap();
    assert_eq!(payloads(&topic).await, [payload(0), payload(2)]);
    // And when that one lets go, it is opened anew.
    second.close().await.unwrap();
    let again = first.topic(TOPIC).await.unwrap();
    again.publish(message(3)).await.unwrap();
    assert_eq!(payloads(&again).await, [payload(0), payload(2), payload(3)]);
    first.close().await.unwrap();
}

#[tokio::test]
async fn topic_that_another_opening_had_meanwhile_is_opened_anew_when_it_is_next_asked_for() {
    // The other one writes to it, or writes nothing, or is not there at all.
    for others in [Some(2), Some(0), None] {
        for terminated in [false, true] {
            let (memory, store) = (in_memory(4), Arc::new(MemoryMetadataStore::new()));
            let first = opened_beside_others(&memory, &store);
            let topic = first.topic(TOPIC).await.unwrap();
            topic.publish(message(0)).await.unwrap();
            if terminated {
                topic.ledger().terminate().await.unwrap();
            }
            let mut held = vec![payload(0)];
            assert!(first.topic(TOPIC).await.unwrap().ledger().is_same(topic.ledger()));
            end_session(&store).await;
            if let Some(messages) = others {
                let second = opened_beside_others(&memory, &store);
                let topic = second.topic(TOPIC).await.unwrap();
                for n in 1..=messages {
                    let published = topic.publish(message(n)).await.is_ok();
                    assert_eq!(published, !terminated);
                    held.extend(published.then(|| payload(n)));
                }
                second.close().await.unwrap();
            }
            let again = first.topic(TOPIC).await.unwrap();
            assert_eq!(payloads(&again).await, held, "{others:?}");
            if !terminated {
                again.publish(message(9)).await.unwrap();
            }
            assert!(first.topic(TOPIC).await.unwrap().ledger().is_same(again.ledger()));
            first.close().await.unwrap();
        }
    }
}

#[tokio::test]
async fn handle_whose_topic_is_found_to_be_anothers_is_closed_and_the_topic_opened_when_free() {
    let (memory, store) = (in_memory(4), Arc::new(MemoryMetadataStore::new()));
    let [first, second] = [(); 2].map(|()| opened_beside_others(&memory, &store));
    let stale = first.topic(TOPIC).await.unwrap();
    stale.publish(message(0)).await.unwrap();
    end_session(&store).await;
    // So that the old handle finds nothing left to close.
    second.delete_topic(&second.topic(TOPIC).await.unwrap()).await.unwrap();
    let topic = second.topic(TOPIC).await.unwrap();
    let refused = first.topic(TOPIC).await.unwrap_err();
    assert!(refused.contains("is owned by process"), "{refused}");
    assert!(stale.ledger().refusal().is_some());
    topic.publish(message(1)).await.unwrap();
    second.close().await.unwrap();
    assert_eq!(payloads(&first.topic(TOPIC).await.unwrap()).await, [payload(1)]);
}

#[tokio::test(start_paused = true)]
async fn idle_topics_are_claimed_again_after_a_session_or_closed_if_another_had_them() {
    let (memory, store) = (in_memory(4), Arc::new(MemoryMetadataStore::new()));
    let [first, second, third] = [(); 3].map(|()| opened_beside_others(&memory, &store));
    let opened = ["a/untouched", "a/held", "a/visited"].map(|name| first.topic(name));
    let topics = futures::future::try_join_all(opened).await.unwrap();
    end_session(&store).await;
    first.topic("a/of-the-next-session").await.unwrap();
    second.topic("a/held").await.unwrap();
    third.topic("a/visited").await.unwrap().publish(message(0)).await.unwrap();
    third.close().await.unwrap();

    tokio::time::sleep(Duration::from_secs(6)).await;
    assert!(topics.iter().map(|topic| topic.ledger().refusal().is_some()).eq([false, true, true]));
    assert!(second.topic("a/untouched").await.is_err() && first.topic("a/held").await.is_err());
    assert!(first.topic("a/untouched").await.unwrap().ledger().is_same(topics[0].ledger()));
    assert_eq!(payloads(&first.topic("a/visited").await.unwrap()).await, [payload(0)]);
}

#[tokio::test(start_paused = true)]
async fn store_that_fails_at_any_step_of_a_renewal_only_delays_it() {
    for (good, is_visited) in (0..5).flat_map(|good| [(good, false), (good, true)]) {
        let (memory, store) = (in_memory(4), Arc::new(MemoryMetadataStore::new()));
        let faulty = Arc::new(FaultStore::new(store.clone()));
        let (first, second) =
            (opened_beside_others(&memory, &faulty), opened_beside_others(&memory, &store));
        let topic = first.topic(TOPIC).await.unwrap();
        end_session(&store).await;
        if is_visited {
            second.topic(TOPIC).await.unwrap();
            second.close().await.unwrap();
        }
        faulty.inject(StoreFault::Hold, good);
        faulty.inject(StoreFault::Unavailable, 1);
        for _ in 0..200 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            faulty.release();
        }
        assert_eq!(topic.ledger().refusal().is_some(), is_visited, "after {good} operations");
    }
}

#[tokio::test(start_paused = true)]
async fn topic_that_was_cut_while_its_claim_had_ended_is_not_opened_again() {
    // Found by who asks for it, or while nobody does.
    for idle in [Duration::ZERO, Duration::from_secs(6)] {
        let (memory, store) = (in_memory(4), Arc::new(MemoryMetadataStore::new()));
        let [first, second] = [(); 2].map(|()| opened_beside_others(&memory, &store));
        let topic = first.topic(TOPIC).await.unwrap();
        topic.publish(message(0)).await.unwrap();
        topic.publish(message(1)).await.unwrap();
        end_session(&store).await;
        let key = ledger_key(topic.ledger().last_confirmed().unwrap().ledger);
        let stored = store.get(&key).await.unwrap().unwrap();
        let cut = decode_metadata(&stored.value).unwrap().closed(Some(EntryId(0)), 1).unwrap();
        store.put(&key, encode_metadata(&cut), Expected::Version(stored.version)).await.unwrap();
        assert_eq!(payloads(&second.topic(TOPIC).await.unwrap()).await, [payload(0)]);
        second.close().await.unwrap();
        tokio::time::sleep(idle).await;
        for _ in 0..2 {
            let refused = first.topic(TOPIC).await.unwrap_err();
            assert!(refused.contains("has lost entries"), "{idle:?}: {refused}");
        }
    }
}
