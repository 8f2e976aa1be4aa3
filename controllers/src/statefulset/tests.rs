//! Plans for small sets.

use controller_runtime::ObjectMetadata;
use jiff::Timestamp;
use json_tree::{Value, json};

use super::identity::{self, POD_NAME, REVISION};
use super::plan::{StatefulSetAction, StatefulSetPlan, StatefulSetView, plan};
use crate::views::{Pod, StatefulSet};

const NOW: i64 = 1000;

fn time(second: i64) -> String {
    Timestamp::from_second(second).expect("a time").to_string()
}

/// A set from words: the number of replicas, then any of `parallel`, `ondelete`, `partition=N`, `max=N`, `start=N`,
/// `ready=SECONDS`, `claims`, `templates=N`, `scaled` and `deleted` for claims that are deleted with the pod or the set.
fn set(words: &str) -> StatefulSet {
    let mut spec =
        json!({ "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "partition": 0 } } });

    for word in words.split_whitespace() {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        let number = || value.parse::<i32>().expect("a number");

        match name {
            "parallel" => spec["podManagementPolicy"] = "Parallel".into(),
            "ondelete" => spec["updateStrategy"] = json!({ "type": "OnDelete" }),
            "partition" => spec["updateStrategy"]["rollingUpdate"]["partition"] = number().into(),
            "max" => spec["updateStrategy"]["rollingUpdate"]["maxUnavailable"] = number().into(),
            "start" => spec["ordinals"] = json!({ "start": number() }),
            "ready" => spec["minReadySeconds"] = number().into(),
            "claims" => spec["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" } }]),
            "templates" => {
                let names = (0..number()).map(|at| json!({ "metadata": { "name": format!("data{at}") } }));
                spec["volumeClaimTemplates"] = names.collect();
            }
            "scaled" => spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] = "Delete".into(),
            "deleted" => spec["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] = "Delete".into(),
            replicas => spec["replicas"] = replicas.parse::<i32>().expect("the replicas").into(),
        }
    }

    let metadata = json!({ "name": "web", "uid": "set", "generation": 7 });
    json_tree::from_value(json!({ "metadata": metadata, "spec": spec })).expect("a set")
}

/// A pod from its ordinal and marks: `!` ready, `?` pending, `~` being deleted, `x` failed, `'` of the new revision.
fn pod(word: &str) -> Pod {
    let digits: String = word.chars().take_while(char::is_ascii_digit).collect();
    let has = |mark: char| word.contains(mark);
    let name = format!("web-{digits}");

    let phase = match () {
        () if has('x') => "Failed",
        () if has('?') => "Pending",
        () => "Running",
    };

    let ready = json!({ "type": "Ready", "status": if has('!') { "True" } else { "False" }, "lastTransitionTime": time(NOW - 10) });

    let mut metadata = json!({
        "name": name,
        "uid": format!("pod-{digits}"),
        "labels": { POD_NAME: name, REVISION: if has('\'') { "new" } else { "old" } },
    });

    if has('~') {
        metadata["deletionTimestamp"] = time(NOW).into();
    }

    json_tree::from_value(
        json!({ "metadata": metadata, "status": { "phase": phase, "conditions": [ready] } }),
    )
    .expect("a pod")
}

fn planned(words: &str, pods: &str, claims: &Value) -> StatefulSetPlan {
    let set = set(words);
    let pods: Vec<Pod> = pods.split_whitespace().map(pod).collect();

    let claim = |name: &str| {
        let metadata = claims.get(name)?.clone();
        Some(json_tree::from_value::<ObjectMetadata>(metadata).expect("metadata"))
    };

    plan(&StatefulSetView {
        set: &set,
        pods: pods.iter().collect(),
        claim: &claim,
        current: "old",
        update: "new",
        collisions: 0,
        now: Timestamp::from_second(NOW).expect("a time"),
    })
}

fn shown(plan: &StatefulSetPlan) -> String {
    let texts = plan.actions.iter().map(|action| match action {
        StatefulSetAction::Create { ordinal, revision } => {
            format!("+{ordinal}{}", if revision == "new" { "'" } else { "" })
        }
        StatefulSetAction::Delete { name, .. } | StatefulSetAction::DeleteEnded { name, .. } => {
            format!("-{}", &name["web-".len()..])
        }
        StatefulSetAction::CreateClaim { ordinal, .. } => format!("claim {ordinal}"),
        StatefulSetAction::SetClaimOwners { claim, owners, .. } => {
            let owners: Vec<&str> = owners.iter().map(|owner| owner.uid.as_str()).collect();
            format!("{claim} of {}", owners.join(","))
        }
        StatefulSetAction::Label { pod, .. } => format!("label {pod}"),
    });

    texts.collect::<Vec<_>>().join(" ")
}

/// `SET | PODS` and the expected actions: `+1` creates a pod, `+1'` one of the new revision, `-1` deletes one.
fn check(given: &str, expect: &str) {
    let (words, pods) = given.split_once('|').expect("a set and pods");
    assert_eq!(shown(&planned(words, pods, &json!({}))), expect, "{given}");
}

#[test]
fn ordered_pods_are_created_after_their_predecessors_are_ready() {
    check("3 |", "+0'");
    check("3 | 0'", "");
    check("3 | 0'!", "+1'");
    check("3 ready=60 | 0'!", "");
    check("3 | 0'! 1'! 2'!", "");
    check("3 | 0'! 2'!", "+1'");
    check("2 start=5 | 5'!", "+6'");
    check("2 start=1 | 0'! 1'! 2'!", "-0");
}

#[test]
fn ordered_pods_are_deleted_from_the_highest() {
    check("1 | 0'! 1'! 2'!", "-2");
    check("1 | 0'! 1'! 2'!~", "");
    check("1 | 0' 1'! 2'!", "");

    // The lowest unhealthy pod may be deleted, but not a healthy one that stands for it.
    check("1 | 0'! 1'! 2'", "-2");
    check("1 | 0'! 1' 2'!", "-2");
    check("1 | 0'! 1' 2'", "");
    check("0 | 0'!", "-0");
}

#[test]
fn parallel_pods_do_not_wait() {
    check("3 parallel |", "+0' +1' +2'");
    check("3 parallel | 1'", "+0' +2'");
    check("1 parallel | 0' 1' 2'! 3'~", "-2 -1");

    check(
        "600 parallel | 0'!",
        &(1..=500)
            .map(|at| format!("+{at}'"))
            .collect::<Vec<_>>()
            .join(" "),
    );
}

#[test]
fn ended_pods_are_replaced() {
    check("2 | 0'x 1'!", "-0");
    check("2 | 0'x~ 1'!", "");
    check("2 parallel | 0'x 1'x", "-0 -1");
}

#[test]
fn an_update_replaces_the_highest_old_pod() {
    check("3 | 0! 1! 2!", "-2");
    check("3 | 0! 1! 2'!", "-1");
    check("3 | 0! 1! 2'", "");
    check("3 | 0! 1! 2~", "");
    check("3 parallel | 0! 1! 2'", "");

    // An old pod is replaced even if it is not ready.
    check("3 parallel | 0! 1! 2", "-2");
    check("3 | 0! 1! 2", "");
    check("3 ondelete | 0! 1! 2!", "");
    check("3 ondelete | 0! 2!", "+1'");
}

#[test]
fn pods_below_the_partition_keep_their_revision() {
    check("3 partition=2 | 0! 1! 2!", "-2");
    check("3 partition=2 | 0! 1! 2'!", "");
    check("3 partition=2 | 1! 2'!", "+0");
    check("3 partition=2 | 0! 1!", "+2'");
    check("3 partition=2 start=4 | 4! 5! 6!", "-6");
    check("3 partition=9 | 0! 1! 2!", "");
}

#[test]
fn more_pods_may_be_unavailable() {
    check("4 max=2 | 0! 1! 2! 3!", "-3 -2");
    check("4 max=2 parallel | 0! 1! 2! 3'", "-2");
    check("4 max=2 parallel | 0! 1! 2' 3'", "");
    check("4 max=3 partition=3 | 0! 1! 2! 3!", "-3");
}

#[test]
fn claims_are_created_and_deleted_with_their_owners() {
    let check = |given: &str, claims: Value, expect: &str| {
        let (words, pods) = given.split_once('|').expect("a set and pods");
        assert_eq!(shown(&planned(words, pods, &claims)), expect, "{given}");
    };

    let owned = |kind: &str, name: &str, uid: &str| {
        let version = if kind == "Pod" { "v1" } else { "apps/v1" };
        json!({ "ownerReferences": [{ "apiVersion": version, "kind": kind, "name": name, "uid": uid, "controller": true, "blockOwnerDeletion": true }] })
    };

    check("1 claims |", json!({}), "claim 0 +0'");
    check("1 claims |", json!({ "data-web-0": {} }), "+0'");
    check("1 claims | 0'?", json!({}), "claim 0");

    check(
        "1 claims |",
        json!({ "data-web-0": { "deletionTimestamp": time(NOW) } }),
        "",
    );

    check("1 claims | 0'!", json!({ "data-web-0": {} }), "");

    check(
        "1 claims deleted | 0'!",
        json!({ "data-web-0": {} }),
        "data-web-0 of set",
    );

    check(
        "1 claims deleted | 0'!",
        json!({ "data-web-0": owned("StatefulSet", "web", "set") }),
        "",
    );

    check(
        "1 claims | 0'!",
        json!({ "data-web-0": owned("StatefulSet", "web", "set") }),
        "data-web-0 of ",
    );

    check(
        "1 claims deleted | 0'!",
        json!({ "data-web-0": owned("StatefulSet", "web", "earlier") }),
        "",
    );

    check(
        "0 claims scaled | 0'!",
        json!({ "data-web-0": {} }),
        "data-web-0 of pod-0 -0",
    );

    check(
        "0 claims scaled | 0'!",
        json!({ "data-web-0": owned("Pod", "web-0", "pod-0") }),
        "-0",
    );

    // The claim of the deleted pod must be gone before the next pod of this name uses it.
    check(
        "1 claims scaled |",
        json!({ "data-web-0": owned("Pod", "web-0", "pod-0") }),
        "",
    );

    check(
        "1 claims deleted | 0'!",
        json!({ "data-web-0": owned("Volume", "x", "x") }),
        "",
    );

    // The policy does not wait for the pod or its predecessors to be ready.
    check(
        "1 claims deleted | 0'?",
        json!({ "data-web-0": {} }),
        "data-web-0 of set",
    );

    check(
        "2 claims | 0' 1'!",
        json!({ "data-web-1": owned("StatefulSet", "web", "set") }),
        "data-web-1 of ",
    );

    // A pod that is wanted again gives up its claim before it is replaced.
    check(
        "1 claims scaled | 0'x",
        json!({ "data-web-0": owned("Pod", "web-0", "pod-0") }),
        "data-web-0 of  -0",
    );
}

#[test]
fn the_status_follows_the_update() {
    let status = |given: &str| {
        let (words, pods) = given.split_once('|').expect("a set and pods");
        let status = planned(words, pods, &json!({})).status;

        let counts = [
            status.replicas,
            status.ready_replicas,
            status.available_replicas,
            status.current_replicas,
            status.updated_replicas,
        ];

        (counts, status.current_revision)
    };

    assert_eq!(status("3 | 0! 1! 2'"), ([3, 2, 2, 2, 1], "old".to_owned()));

    // The deletion of an old pod counts at once.
    assert_eq!(status("3 | 0! 1! 2!"), ([3, 3, 3, 2, 0], "old".to_owned()));

    assert_eq!(
        status("2 ready=60 | 0'! 1'!"),
        ([2, 2, 0, 2, 2], "new".to_owned())
    );

    assert_eq!(status("2 | 0'! 1'!"), ([2, 2, 2, 2, 2], "new".to_owned()));
    let plan = planned("1 ready=60", "0'!", &json!({}));
    assert_eq!(plan.wake_at, Timestamp::from_second(NOW + 50).ok());
}

#[test]
fn a_pod_has_a_stable_identity() {
    let set = set("1 claims");

    let tree = json!({ "spec": { "serviceName": "db", "template": {
        "metadata": { "labels": { "app": "web" } },
        "spec": { "volumes": [{ "name": "data", "emptyDir": {} }, { "name": "tmp", "emptyDir": {} }] },
    } } });

    let pod = identity::pod(&set, &tree, "web-abc", 3);
    assert_eq!(pod["metadata"]["name"], "web-3");
    assert_eq!(pod["metadata"]["generateName"], "web-");

    assert_eq!(
        pod["metadata"]["labels"],
        json!({ "app": "web", POD_NAME: "web-3", identity::POD_INDEX: "3", REVISION: "web-abc" })
    );

    assert_eq!(
        (&pod["spec"]["hostname"], &pod["spec"]["subdomain"]),
        (&json!("web-3"), &json!("db"))
    );

    assert_eq!(
        pod["spec"]["volumes"],
        json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data-web-3" } }, { "name": "tmp", "emptyDir": {} }])
    );

    assert_eq!(identity::ordinal("web", "web-12"), Some(12));

    for other in [
        "web",
        "web-",
        "web-x",
        "web-+1",
        "web-1-2",
        "other-1",
        "web-99999999999",
    ] {
        assert_eq!(identity::ordinal("web", other), None, "{other}");
    }
}

#[test]
fn a_step_is_small_however_large_the_set_is() {
    assert_eq!(
        planned("2147483647 parallel start=2147483647", "", &json!({}))
            .actions
            .len(),
        500
    );

    assert_eq!(
        planned("2147483647 parallel templates=2000", "", &json!({}))
            .actions
            .len(),
        3 * 2001
    );
}

#[test]
fn the_name_of_a_claim_leads_to_its_set() {
    let sets = |claim| identity::sets_of_claim(claim).collect::<Vec<_>>();
    assert_eq!(sets("raw-data-web-12"), ["data-web", "web"]);
    assert!(sets("data-web").is_empty() && sets("data-web-x").is_empty() && sets("web-1").is_empty());
}

#[test]
fn a_claim_that_is_being_deleted_or_has_another_controller_is_reported() {
    let reasons = |words: &str, claim: Value| -> Vec<&str> {
        planned(words, "", &json!({ "data-web-0": claim }))
            .warnings
            .iter()
            .map(|(reason, _)| *reason)
            .collect()
    };

    assert_eq!(
        reasons("1 claims", json!({ "deletionTimestamp": time(NOW) })),
        ["FailedCreate"]
    );

    let owned = |uid: &str| json!({ "ownerReferences": [{ "apiVersion": "v1", "kind": "K", "name": "k", "uid": uid, "controller": true }] });

    assert_eq!(
        reasons("1 claims deleted", owned("other")),
        ["ConflictingController"]
    );

    assert!(
        reasons("1 claims", owned("other")).is_empty()
            && reasons("1 claims deleted", owned("set")).is_empty()
    );
}
