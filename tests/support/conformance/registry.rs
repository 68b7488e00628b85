//! What a list of bookies says, wherever it is kept.

use std::sync::Arc;
use std::time::Duration;

use georepl_storage::bookie_rules::Mode;
use georepl_storage::{AddKind, BookieId, BookieRegistry, BookieTransport, RegisteredBookie};

use super::bookies::{ADDED, Asker};

/// These bookies are listed from the start, each once and in the life in which it answers. When the first one is lost,
/// whoever follows the list is told, whoever comes later finds the same, and the others are as they were.
pub async fn bookies_are_listed_while_they_serve(
    registry: &dyn BookieRegistry,
    transport: Arc<dyn BookieTransport>,
    ids: &[BookieId],
    lose_first: impl AsyncFnOnce(),
) {
    let mut follower = registry.bookies();
    let at_first = sorted(&follower.borrow_and_update());
    let mut serving = Vec::new();
    for id in ids {
        let bookie = Asker::new(transport.clone(), id.clone());
        let response = bookie.response(bookie.add(0, AddKind::Normal)).await;
        assert_eq!(response.result, ADDED, "{id}");
        let instance = response.instance.expect("an answer is of a life");
        serving.push(RegisteredBookie { id: id.clone(), instance, mode: Mode::Writable });
    }
    assert_eq!(at_first, sorted(&serving));

    lose_first().await;
    let left = sorted(&serving[1..]);
    let told = follower.wait_for(|list| sorted(list) == left);
    let told = tokio::time::timeout(Duration::from_secs(60), told).await;
    drop(told.expect("it is told").expect("the list is kept"));
    assert_eq!(sorted(&registry.bookies().borrow()), left);
}

fn sorted(list: &[RegisteredBookie]) -> Vec<RegisteredBookie> {
    let mut list = list.to_vec();
    list.sort();
    list
}
