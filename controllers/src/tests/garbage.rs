//! What the garbage collector does about objects and resources that it cannot see, or sees late.

use json_tree::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use super::nodes::{failure, lead_with};
use super::{FakeApi, pass};
use crate::ControllerName;

const VERSION: &str = "/apis/example.com/v1";

/// Runs the collector with a server whose only group has the version [`VERSION`].
fn collect(api: &FakeApi, answer: impl Fn(&str) -> Option<(u16, Value)> + Send + 'static) -> DropGuard {
    let group =
        json!({ "name": "example.com", "versions": [{ "groupVersion": "example.com/v1", "version": "v1" }] });

    lead_with(api, ControllerName::GarbageCollector, move |path| match path {
        "/api/v1" => Some((200, json!({}))),
        "/apis" => Some((200, json!({ "groups": [group] }))),
        _ => answer(path),
    })
}

fn resource(name: &str) -> Value {
    json!({ "name": name, "kind": name, "verbs": ["delete", "list", "watch"] })
}

#[tokio::test(start_paused = true)]
async fn a_resource_that_is_not_served_is_neither_forgotten_nor_taken_for_deleted() {
    let api = FakeApi::new();
    let (unserved, now_unserved) = watch::channel(VERSION.to_owned());

    // The resource has the name of the built-in ones that are not followed.
    let resource = json!({ "name": "events", "kind": "Event", "verbs": ["delete", "list", "watch"] });

    let _leading = collect(&api, move |path| match path {
        _ if *now_unserved.borrow() == path => Some(failure(404)),
        VERSION => Some((200, json!({ "resources": [resource] }))),
        _ => None,
    });

    let reference = |name: &str, uid: &str| json!({ "apiVersion": "example.com/v1", "kind": "Event", "name": name, "uid": uid });
    api.merge("events", "owner", json!({ "metadata": { "uid": "known" } }));

    api.merge(
        "events",
        "stray",
        json!({ "metadata": { "ownerReferences": [reference("absent", "unknown")] } }),
    );

    pass(5).await;
    assert_eq!(api.all("events").len(), 2);
    unserved.send_replace(format!("{VERSION}/events/owner"));
    pass(40).await;
    assert!(api.get("events", "stray").is_null());
    let owners = [reference("absent", "unknown"), reference("owner", "known")];

    api.merge(
        "events",
        "dependent",
        json!({ "metadata": { "ownerReferences": owners } }),
    );

    pass(10).await;
    assert!(!api.get("events", "dependent").is_null());
}

#[tokio::test(start_paused = true)]
async fn an_object_that_breaks_the_graph_is_set_aside_and_keeps_its_owner() {
    let api = FakeApi::new();
    let resource = json!({ "name": "pots", "kind": "Pot", "verbs": ["delete", "list", "watch"] });

    let owned_by = |uid: &str| {
        let owner = json!({ "apiVersion": "example.com/v1", "kind": "Pot", "name": uid, "uid": uid });
        json!({ "metadata": { "ownerReferences": [owner] } })
    };

    let leaving =
        json!({ "uid": "owner", "deletionTimestamp": "2020-01-01T00:00:00Z", "finalizers": ["orphan"] });

    api.merge("pots", "owner", json!({ "metadata": leaving }));
    api.merge("pots", "panicking", owned_by("owner"));
    api.merge("pots", "stray", owned_by("absent"));

    let _leading = collect(&api, move |path| match path {
        VERSION => Some((200, json!({ "resources": [resource] }))),
        _ => None,
    });

    pass(30).await;
    assert!(api.get("pots", "stray").is_null() && !api.get("pots", "panicking").is_null());

    assert_eq!(
        api.get("pots", "owner")["metadata"]["finalizers"],
        json!(["orphan"])
    );

    assert_eq!(api.all("events")[0]["reason"], "SetAside");
}

#[tokio::test(start_paused = true)]
async fn an_owner_waits_for_a_new_resource_but_not_for_later_definitions_or_for_ever() {
    const DEFINITIONS: &str = "customresourcedefinitions";
    let api = FakeApi::new();
    let (has_lids, now_has_lids) = watch::channel(false);

    let _leading = collect(&api, move |path| match path {
        VERSION => {
            let names = [DEFINITIONS, "pots"]
                .into_iter()
                .chain(now_has_lids.borrow().then_some("lids"));

            Some((
                200,
                json!({ "resources": names.map(resource).collect::<Vec<_>>() }),
            ))
        }
        _ => path.ends_with("/lids").then(|| failure(500)),
    });

    pass(5).await;
    let mut number = 0;

    let mut define = async |count| {
        for _ in 0..count {
            number += 1;
            api.merge(DEFINITIONS, &number.to_string(), json!({}));
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        }
    };

    let delete = |finalizer: &str| {
        let leaving = json!({ "deletionTimestamp": "2020-01-01T00:00:00Z", "finalizers": [finalizer] });
        api.merge("pots", finalizer, json!({ "metadata": leaving }));
    };

    let waiting = || {
        api.all("pots")
            .iter()
            .filter(|pot| pot["metadata"]["finalizers"].is_array())
            .count()
    };

    has_lids.send_replace(true);
    define(1).await;
    delete("orphan");
    delete("foregroundDeletion");
    define(40).await;
    assert_eq!(waiting(), 2);
    define(30).await;
    assert_eq!(waiting(), 0);

    // The time for the resource that cannot be listed is not spent again.
    delete("orphan");
    define(8).await;
    assert_eq!(waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_dependent_is_orphaned_although_its_watch_reports_it_after_the_owner_has_gone() {
    let api = FakeApi::new();
    let (is_stalled, now_is_stalled) = watch::channel(false);

    let _leading = collect(&api, move |path| match path {
        VERSION => Some((200, json!({ "resources": [resource("pots"), resource("lids")] }))),
        _ => (path.ends_with("/lids") && *now_is_stalled.borrow()).then(|| failure(429)),
    });

    pass(5).await;
    is_stalled.send_replace(true);

    // This change ends the open watch.
    api.merge("lids", "other", json!({}));
    pass(1).await;

    let owner = json!({ "apiVersion": "example.com/v1", "kind": "pots", "name": "owner", "uid": "owner" });
    let owned = json!({ "metadata": { "ownerReferences": [owner] } });
    api.merge("lids", "before", owned.clone());

    let leaving =
        json!({ "uid": "owner", "deletionTimestamp": "2020-01-01T00:00:00Z", "finalizers": ["orphan"] });

    api.merge("pots", "owner", json!({ "metadata": leaving }));
    pass(1).await;
    assert!(api.get("pots", "owner")["metadata"]["finalizers"].is_null());
    api.delete("pots", "owner");
    api.merge("lids", "before", json!({ "spec": "changed" }));
    api.merge("lids", "after", owned);
    pass(1).await;
    assert_eq!(api.all("lids").len(), 3);

    is_stalled.send_replace(false);
    pass(60).await;

    assert_eq!(
        api.get("lids", "before")["metadata"]["ownerReferences"],
        json!([])
    );

    assert!(api.get("lids", "after").is_null());
}

#[tokio::test(start_paused = true)]
async fn the_collector_waits_for_the_list_of_pods_but_not_for_ever() {
    let api = FakeApi::new();

    let _leading = collect(&api, |path| match path {
        "/api/v1/pods" => Some(failure(500)),
        VERSION => Some((200, json!({ "resources": [resource("pots")] }))),
        _ => None,
    });

    let owner = json!({ "apiVersion": "example.com/v1", "kind": "pots", "name": "absent", "uid": "unknown" });
    api.merge(
        "pots",
        "stray",
        json!({ "metadata": { "ownerReferences": [owner] } }),
    );

    pass(25).await;
    assert!(!api.get("pots", "stray").is_null());

    pass(10).await;
    assert!(api.get("pots", "stray").is_null());
}
