//! Plans for small sets.

use controller_runtime::ObjectMetadata;
use jiff::Timestamp;
use json_tree::{Value, json};

use super::identity::{self, POD_NAME, REVISION};
use super::plan::{StatefulSetAction, StatefulSetPlan, StatefulSetView, plan};
use crate::described::{self, Described};
use crate::views::{Pod, StatefulSet};

const NOW: i64 = 1000;

fn time(second: i64) -> String {
    Timestamp::from_second(second).expect("a time").to_string()
}

/// A set from its settings. `claims` gives it the claim template `data`, and `templates=N` gives it several.
fn set(words: &str) -> StatefulSet {
    let mut spec =
        json!({ "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "partition": 0 } } });

    for word in words.split_whitespace() {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        let number = || value.parse::<i32>().expect("a number");

        match name {
            "Parallel" => spec["podManagementPolicy"] = "Parallel".into(),
            "preview" => {}
            "OnDelete" => spec["updateStrategy"] = json!({ "type": "OnDelete" }),
            "partition" => spec["updateStrategy"]["rollingUpdate"]["partition"] = number().into(),
            "maxUnavailable" => spec["updateStrategy"]["rollingUpdate"]["maxUnavailable"] = number().into(),
            "start" => spec["ordinals"] = json!({ "start": number() }),
            "minReadySeconds" => spec["minReadySeconds"] = number().into(),
            "claims" => spec["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" } }]),
            "templates" => {
                let names = (0..number()).map(|at| json!({ "metadata": { "name": format!("data{at}") } }));
                spec["volumeClaimTemplates"] = names.collect();
            }
            "whenScaled" => spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] = value.into(),
            "whenDeleted" => spec["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] = value.into(),
            "replicas" => spec["replicas"] = number().into(),
            other => panic!("unknown word {other}"),
        }
    }

    let metadata = json!({ "name": "web", "uid": "set", "generation": 7 });
    json_tree::from_value(json!({ "metadata": metadata, "spec": spec })).expect("a set")
}

/// A pod is named by its ordinal. An `updated` pod has the new revision.
fn pod(text: &str) -> Pod {
    let pod = Described::new(text, &["ready", "pending", "deleting", "failed", "updated"]);
    let ordinal = pod.name;
    let name = format!("web-{ordinal}");

    let phase = if pod.is("failed") {
        "Failed"
    } else if pod.is("pending") {
        "Pending"
    } else {
        "Running"
    };

    let ready = json!({ "type": "Ready", "status": if pod.is("ready") { "True" } else { "False" }, "lastTransitionTime": time(NOW - 10) });

    let mut metadata = json!({
        "name": name,
        "uid": format!("pod-{ordinal}"),
        "labels": { POD_NAME: name, REVISION: if pod.is("updated") { "new" } else { "old" } },
    });

    if pod.is("deleting") {
        metadata["deletionTimestamp"] = time(NOW).into();
    }

    json_tree::from_value(
        json!({ "metadata": metadata, "status": { "phase": phase, "conditions": [ready] } }),
    )
    .expect("a pod")
}

fn planned(words: &str, pods: &str, claims: &Value) -> StatefulSetPlan {
    let set = set(words);
    let pods: Vec<Pod> = described::each(pods).map(pod).collect();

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
        completes_on_delete: words.contains("preview"),
        now: Timestamp::from_second(NOW).expect("a time"),
    })
}

fn shown(plan: &StatefulSetPlan) -> String {
    let texts = plan.actions.iter().map(|action| match action {
        StatefulSetAction::Create { ordinal, revision } => {
            let updated = if revision == "new" { " updated" } else { "" };
            format!("create {ordinal}{updated}")
        }
        StatefulSetAction::Delete { name, .. } | StatefulSetAction::DeleteEnded { name, .. } => {
            format!("delete {}", &name["web-".len()..])
        }
        StatefulSetAction::CreateClaim { ordinal, .. } => format!("create claim {ordinal}"),
        StatefulSetAction::SetClaimOwners { claim, owners, .. } => {
            let owners: Vec<&str> = owners.iter().map(|owner| owner.uid.as_str()).collect();
            format!("set owners of {claim} to [{}]", owners.join(","))
        }
        StatefulSetAction::Label { pod, .. } => format!("label {pod}"),
    });

    texts.collect::<Vec<_>>().join(", ")
}

fn check(words: &str, pods: &str, expect: &str) {
    assert_eq!(
        shown(&planned(words, pods, &json!({}))),
        expect,
        "{words}; pods: {pods}"
    );
}

#[test]
fn ordered_pods_are_created_after_their_predecessors_are_ready() {
    check("replicas=3", "", "create 0 updated");
    check("replicas=3", "0 updated", "");
    check("replicas=3", "0 updated ready", "create 1 updated");
    check("replicas=3 minReadySeconds=60", "0 updated ready", "");
    check(
        "replicas=3",
        "0 updated ready, 1 updated ready, 2 updated ready",
        "",
    );
    check(
        "replicas=3",
        "0 updated ready, 2 updated ready",
        "create 1 updated",
    );
    check("replicas=2 start=5", "5 updated ready", "create 6 updated");
    check(
        "replicas=2 start=1",
        "0 updated ready, 1 updated ready, 2 updated ready",
        "delete 0",
    );
}

#[test]
fn ordered_pods_are_deleted_from_the_highest() {
    check(
        "replicas=1",
        "0 updated ready, 1 updated ready, 2 updated ready",
        "delete 2",
    );
    check(
        "replicas=1",
        "0 updated ready, 1 updated ready, 2 updated ready deleting",
        "",
    );
    check("replicas=1", "0 updated, 1 updated ready, 2 updated ready", "");

    // The lowest unhealthy pod may be deleted, but not a healthy one that stands for it.
    check(
        "replicas=1",
        "0 updated ready, 1 updated ready, 2 updated",
        "delete 2",
    );
    check(
        "replicas=1",
        "0 updated ready, 1 updated, 2 updated ready",
        "delete 2",
    );
    check("replicas=1", "0 updated ready, 1 updated, 2 updated", "");
    check("replicas=0", "0 updated ready", "delete 0");
}

#[test]
fn parallel_pods_do_not_wait() {
    check(
        "replicas=3 Parallel",
        "",
        "create 0 updated, create 1 updated, create 2 updated",
    );
    check(
        "replicas=3 Parallel",
        "1 updated",
        "create 0 updated, create 2 updated",
    );
    check(
        "replicas=1 Parallel",
        "0 updated, 1 updated, 2 updated ready, 3 updated deleting",
        "delete 2, delete 1",
    );

    check(
        "replicas=600 Parallel",
        "0 updated ready",
        &(1..=500)
            .map(|at| format!("create {at} updated"))
            .collect::<Vec<_>>()
            .join(", "),
    );
}

#[test]
fn ended_pods_are_replaced() {
    check("replicas=2", "0 updated failed, 1 updated ready", "delete 0");
    check("replicas=2", "0 updated failed deleting, 1 updated ready", "");
    check(
        "replicas=2 Parallel",
        "0 updated failed, 1 updated failed",
        "delete 0, delete 1",
    );
}

#[test]
fn an_update_replaces_the_highest_old_pod() {
    check("replicas=3", "0 ready, 1 ready, 2 ready", "delete 2");
    check("replicas=3", "0 ready, 1 ready, 2 updated ready", "delete 1");
    check("replicas=3", "0 ready, 1 ready, 2 updated", "");
    check("replicas=3", "0 ready, 1 ready, 2 deleting", "");
    check("replicas=3 Parallel", "0 ready, 1 ready, 2 updated", "");

    // An old pod is replaced even if it is not ready.
    check("replicas=3 Parallel", "0 ready, 1 ready, 2", "delete 2");
    check("replicas=3", "0 ready, 1 ready, 2", "");
    check("replicas=3 OnDelete", "0 ready, 1 ready, 2 ready", "");
    check("replicas=3 OnDelete", "0 ready, 2 ready", "create 1 updated");
}

#[test]
fn with_the_preview_an_update_by_deletions_ends() {
    for (words, pods, revision, replicas) in [
        ("OnDelete", "0 updated ready, 1 updated ready", "old", 0),
        ("OnDelete preview", "0 updated ready, 1 updated ready", "new", 2),
        ("OnDelete preview", "0 updated ready, 1 ready", "old", 1),
        ("OnDelete preview", "0 updated ready, 1 updated", "old", 0),
    ] {
        let status = planned(&format!("replicas=2 {words}"), pods, &Value::Null).status;

        assert_eq!(status.current_revision, revision, "{words}: {pods}");
        assert_eq!(status.current_replicas, replicas, "{words}: {pods}");
    }
}

#[test]
fn pods_below_the_partition_keep_their_revision() {
    check("replicas=3 partition=2", "0 ready, 1 ready, 2 ready", "delete 2");
    check("replicas=3 partition=2", "0 ready, 1 ready, 2 updated ready", "");
    check("replicas=3 partition=2", "1 ready, 2 updated ready", "create 0");
    check("replicas=3 partition=2", "0 ready, 1 ready", "create 2 updated");
    check(
        "replicas=3 partition=2 start=4",
        "4 ready, 5 ready, 6 ready",
        "delete 6",
    );
    check("replicas=3 partition=9", "0 ready, 1 ready, 2 ready", "");
}

#[test]
fn more_pods_may_be_unavailable() {
    check(
        "replicas=4 maxUnavailable=2",
        "0 ready, 1 ready, 2 ready, 3 ready",
        "delete 3, delete 2",
    );
    check(
        "replicas=4 maxUnavailable=2 Parallel",
        "0 ready, 1 ready, 2 ready, 3 updated",
        "delete 2",
    );
    check(
        "replicas=4 maxUnavailable=2 Parallel",
        "0 ready, 1 ready, 2 updated, 3 updated",
        "",
    );
    check(
        "replicas=4 maxUnavailable=3 partition=3",
        "0 ready, 1 ready, 2 ready, 3 ready",
        "delete 3",
    );
}

#[test]
fn claims_are_created_and_deleted_with_their_owners() {
    let check = |words: &str, pods: &str, claims: Value, expect: &str| {
        assert_eq!(
            shown(&planned(words, pods, &claims)),
            expect,
            "{words}; pods: {pods}"
        );
    };

    let owned = |kind: &str, name: &str, uid: &str| {
        let version = if kind == "Pod" { "v1" } else { "apps/v1" };
        json!({ "ownerReferences": [{ "apiVersion": version, "kind": kind, "name": name, "uid": uid, "controller": true, "blockOwnerDeletion": true }] })
    };

    check(
        "replicas=1 claims",
        "",
        json!({}),
        "create claim 0, create 0 updated",
    );
    check(
        "replicas=1 claims",
        "",
        json!({ "data-web-0": {} }),
        "create 0 updated",
    );
    check(
        "replicas=1 claims",
        "0 updated pending",
        json!({}),
        "create claim 0",
    );

    check(
        "replicas=1 claims",
        "",
        json!({ "data-web-0": { "deletionTimestamp": time(NOW) } }),
        "",
    );

    check(
        "replicas=1 claims",
        "0 updated ready",
        json!({ "data-web-0": {} }),
        "",
    );

    check(
        "replicas=1 claims whenDeleted=Delete",
        "0 updated ready",
        json!({ "data-web-0": {} }),
        "set owners of data-web-0 to [set]",
    );

    check(
        "replicas=1 claims whenDeleted=Delete",
        "0 updated ready",
        json!({ "data-web-0": owned("StatefulSet", "web", "set") }),
        "",
    );

    check(
        "replicas=1 claims",
        "0 updated ready",
        json!({ "data-web-0": owned("StatefulSet", "web", "set") }),
        "set owners of data-web-0 to []",
    );

    check(
        "replicas=1 claims whenDeleted=Delete",
        "0 updated ready",
        json!({ "data-web-0": owned("StatefulSet", "web", "earlier") }),
        "",
    );

    check(
        "replicas=0 claims whenScaled=Delete",
        "0 updated ready",
        json!({ "data-web-0": {} }),
        "set owners of data-web-0 to [pod-0], delete 0",
    );

    check(
        "replicas=0 claims whenScaled=Delete",
        "0 updated ready",
        json!({ "data-web-0": owned("Pod", "web-0", "pod-0") }),
        "delete 0",
    );

    // The claim of the deleted pod must be gone before the next pod of this name uses it.
    check(
        "replicas=1 claims whenScaled=Delete",
        "",
        json!({ "data-web-0": owned("Pod", "web-0", "pod-0") }),
        "",
    );

    check(
        "replicas=1 claims whenDeleted=Delete",
        "0 updated ready",
        json!({ "data-web-0": owned("Volume", "x", "x") }),
        "",
    );

    // The policy does not wait for the pod or its predecessors to be ready.
    check(
        "replicas=1 claims whenDeleted=Delete",
        "0 updated pending",
        json!({ "data-web-0": {} }),
        "set owners of data-web-0 to [set]",
    );

    check(
        "replicas=2 claims",
        "0 updated, 1 updated ready",
        json!({ "data-web-1": owned("StatefulSet", "web", "set") }),
        "set owners of data-web-1 to []",
    );

    // A pod that is wanted again gives up its claim before it is replaced.
    check(
        "replicas=1 claims whenScaled=Delete",
        "0 updated failed",
        json!({ "data-web-0": owned("Pod", "web-0", "pod-0") }),
        "set owners of data-web-0 to [], delete 0",
    );
}

#[test]
fn the_status_follows_the_update() {
    let status = |words: &str, pods: &str| {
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

    assert_eq!(
        status("replicas=3", "0 ready, 1 ready, 2 updated"),
        ([3, 2, 2, 2, 1], "old".to_owned())
    );

    // The deletion of an old pod counts at once.
    assert_eq!(
        status("replicas=3", "0 ready, 1 ready, 2 ready"),
        ([3, 3, 3, 2, 0], "old".to_owned())
    );

    assert_eq!(
        status(
            "replicas=2 minReadySeconds=60",
            "0 updated ready, 1 updated ready"
        ),
        ([2, 2, 0, 2, 2], "new".to_owned())
    );

    assert_eq!(
        status("replicas=2", "0 updated ready, 1 updated ready"),
        ([2, 2, 2, 2, 2], "new".to_owned())
    );
    let plan = planned("replicas=1 minReadySeconds=60", "0 updated ready", &json!({}));
    assert_eq!(plan.wake_at, Timestamp::from_second(NOW + 50).ok());
}

#[test]
fn a_pod_has_a_stable_identity() {
    let set = set("replicas=1 claims");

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
        planned("replicas=2147483647 Parallel start=2147483647", "", &json!({}))
            .actions
            .len(),
        500
    );

    assert_eq!(
        planned("replicas=2147483647 Parallel templates=2000", "", &json!({}))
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
        reasons("replicas=1 claims", json!({ "deletionTimestamp": time(NOW) })),
        ["FailedCreate"]
    );

    let owned = |uid: &str| json!({ "ownerReferences": [{ "apiVersion": "v1", "kind": "K", "name": "k", "uid": uid, "controller": true }] });

    assert_eq!(
        reasons("replicas=1 claims whenDeleted=Delete", owned("other")),
        ["ConflictingController"]
    );

    assert!(
        reasons("replicas=1 claims", owned("other")).is_empty()
            && reasons("replicas=1 claims whenDeleted=Delete", owned("set")).is_empty()
    );
}
