//! One cause is logged once for all its topics.

use georepl_tests::daemon::{topic_path, until};

use super::to_east;
use crate::{Site, lines};

#[test]
fn cause_of_many_topics_gets_one_line_and_a_summary_but_each_action_is_logged() {
    let site = Site::new();
    let listener =
        "[listener]\nlisten = '127.0.0.1:0'\nallow_plaintext = true\nallow.west = 'other'\n";
    let east = site.daemon("east", listener);
    let west = site.daemon("west", &to_east(east.listener(), "*"));
    let topics = Vec::from_iter((0..8).map(|number| format!("orders-{number}")));
    topics.iter().for_each(|topic| west.publish(topic, &lines(0..1)));

    let summary = until("a summary of all topics", || {
        east.log().into_iter().find(|line| line.contains("has repeated"))
    });
    assert!(summary.contains("west may not write"), "{summary}");
    let is_refusal = |line: &&String| line.contains("may not write") && !line.contains("repeated");
    assert_eq!(east.log().iter().filter(is_refusal).count(), 1, "{:#?}", east.log());

    until("the replications", || (west.replications().len() == topics.len()).then_some(()));
    for topic in &topics {
        west.http().send(&format!("POST {}/remotes/east/pause", topic_path(topic))).json();
    }
    until("a line for each action", || {
        let actions = west.log().into_iter().filter(|line| line.contains("an operator"));
        (actions.count() == topics.len()).then_some(())
    });
}
