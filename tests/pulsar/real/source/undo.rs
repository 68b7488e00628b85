//! Applications that stay at the source after a switch.

use super::Route;
use crate::real::SHARED;

#[test]
fn undo_takes_the_policies_back_and_resumes_the_sync() {
    let route = Route::west_only(&SHARED);
    let (topic, space) = (route.with_backlog("t"), route.space());
    route.set(
        "west",
        &space,
        "POST messageTTL 86400\nPOST isAllowAutoUpdateSchema false\nPOST maxTopicsPerNamespace 50",
    );
    route.set(
        "west",
        &topic,
        r#"POST backlogQuota {"limitSize":900000,"policy":"producer_exception"}"#,
    );
    let in_east = || {
        [(&space, "messageTTL"), (&space, "isAllowAutoUpdateSchema"), (&topic, "backlogQuotaMap")]
            .map(|(resource, path)| route.show("east", resource, path))
    };
    route.sync(" --policies");
    let waiting = in_east();
    route.cutover("", 0);
    let released = in_east();
    assert!(released.iter().zip(&waiting).all(|(new, old)| new != old), "{released:?}");
    route.set("east", &space, "POST maxTopicsPerNamespace 70");

    route.status(0);
    route.produce(&topic, 3..5);
    assert!(route.status(1).contains("has got messages since the switch"));
    let clean_up = format!("remote remove --region {} east {topic} --if-drained", route.west);
    assert!(route.shell.run(&clean_up, 4).concat().contains("east lacks its messages"));
    route.sync(" --policies");
    assert!(route.status(1).contains("georepl cutover --undo --from"));
    route.consume(&topic, "app --count 4");
    route.cutover(" --undo --dry-run", 0);
    assert_eq!(in_east(), released);

    assert_eq!(route.cutover(" --undo", 0)["partitions"][0], *topic);
    route.status(0);
    assert!(route.cutover(" --undo", 0)["partitions"][0].is_null());
    route.sync(" --policies");
    assert_eq!((in_east(), route.backlog("east", &topic)), (waiting, 1.into()));
    route.fail_over("");
    assert_eq!(in_east(), released);
    assert_eq!(route.show("east", &space, "maxTopicsPerNamespace"), 70);
    route.shell.run(&clean_up, 0);
}

#[test]
fn undo_is_refused_once_the_remote_has_been_used_or_may_have_been() {
    let route = Route::new(&SHARED);
    let topic = route.with_backlog("t");
    route.sync("");
    route.cutover("", 0);
    SHARED.java(format!("connect east {topic}"));
    assert_eq!(route.blocked(" --undo"), ["producer-connected"]);
    SHARED.java(format!("detach east {topic}"));
    SHARED.java(format!("consume east {topic} app --count 1"));
    assert_eq!(route.blocked(" --undo"), ["would-repeat"]);
    SHARED.java(format!("admin east unload {topic}"));
    SHARED.java(format!("produce east {topic} --from 100"));
    route.fail_over("");
    assert_eq!(route.blocked(" --undo"), ["unchecked", "would-lose"]);
    assert!(route.cutover(" --undo --accept unchecked", 1).to_string().contains("move back"));
}

#[test]
fn consumer_that_an_unload_hides_at_the_source_is_no_go() {
    let route = Route::new(&SHARED);
    let topic = route.with_backlog("t");
    route.sync("");
    route.cutover("", 0);
    route.consume(&topic, "app --count 1");
    assert!(route.status(1).contains("has used the source"));
    route.admin(format!("unload {topic}"));
    SHARED.java(format!("attach east {topic} app"));
    assert_eq!(route.blocked(""), ["unchecked"]);
    SHARED.java(format!("detach east {topic}"));
    route.sync("");
    assert!(route.status(1).contains("an unload hides"));
}
