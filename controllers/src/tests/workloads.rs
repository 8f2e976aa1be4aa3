//! The controllers of workloads when the server refuses some requests, or changes reach them by other kinds.

mod batch;
mod deployments;
mod scaling;
mod sets;

use std::sync::{Arc, Mutex};

use http::{Request, Response};
use json_tree::{Value, json};
use kube::client::Body;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::api::FakeApi;
use super::pass;
use crate::ownership::JOB_TRACKING;
use crate::{ControllerName, ControllerOptions};

const CLAIMS: &str = "persistentvolumeclaims";
const BUDGETS: &str = "poddisruptionbudgets";

/// Resources of which an update removes the fields that it lacks. The API in memory only merges.
const REPLACED: [&str; 4] = ["deployments", "jobs", "cronjobs", BUDGETS];

/// One controller on an API that also has two custom kinds, of which `Herd` has a scale.
struct Cluster {
    api: FakeApi,
    /// The method and the name or resource of each request that the server refuses. `WATCH RESOURCE` delays its changes,
    /// `CONFLICT NAME` fails one update, and `TERMINATING` lets the namespace be deleted.
    refused: Arc<Mutex<Vec<&'static str>>>,
    /// The method and the name of each request, and `EVENT` and the reason of each new event.
    requests: Arc<Mutex<Vec<String>>>,
    _running: DropGuard,
}

/// The part of a [`Cluster`] that answers requests.
#[derive(Clone)]
struct Server {
    api: FakeApi,
    inner: kube::Client,
    refused: Arc<Mutex<Vec<&'static str>>>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Cluster {
    fn start(controller: ControllerName, refused: &[&'static str]) -> Cluster {
        let api = FakeApi::new();
        let refused = Arc::new(Mutex::new(refused.to_vec()));
        let requests = Arc::new(Mutex::new(Vec::new()));

        let server = Server {
            api: api.clone(),
            inner: api.client(),
            refused: Arc::clone(&refused),
            requests: Arc::clone(&requests),
        };

        let service = tower::service_fn(move |request: Request<Body>| server.clone().answer(request));
        let client = kube::Client::new(service, "a");

        let options = ControllerOptions {
            controllers: vec![controller],
            ..ControllerOptions::new(String::new())
        };

        let cancel = CancellationToken::new();
        tokio::spawn(crate::run(|_| client.clone(), options, cancel.clone()));

        Cluster {
            api,
            refused,
            requests,
            _running: cancel.drop_guard(),
        }
    }

    /// Replaces the refused requests.
    fn refuse(&self, rules: &[&'static str]) {
        *self.refused.lock().unwrap() = rules.to_vec();
    }

    fn count(&self, request: &str) -> usize {
        self.requests
            .lock()
            .unwrap()
            .iter()
            .filter(|sent| *sent == request)
            .count()
    }

    fn has_event(&self, reason: &str) -> bool {
        self.count(&format!("EVENT {reason}")) > 0
    }

    /// The uid of an object's owner, or null.
    fn owner_of(&self, resource: &str, name: &str) -> Value {
        self.api.get(resource, name)["metadata"]["ownerReferences"][0]["uid"].clone()
    }

    /// Creates or changes an object whose uid is its name.
    fn put(&self, resource: &str, name: &str, mut object: Value) {
        object["metadata"]["namespace"] = "a".into();
        object["metadata"]["uid"] = name.into();
        self.api.merge(resource, name, object);
    }

    fn names(&self, resource: &str) -> String {
        let all = self.api.all(resource);

        all.iter()
            .map(|one| one["metadata"]["name"].as_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Adds a ready pod with the label `app`.
    fn add_pod(&self, name: &str, app: &str, owners: Value) {
        let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
        let metadata = json!({ "labels": { "app": app }, "ownerReferences": owners });
        self.put("pods", name, json!({ "metadata": metadata, "status": status }));
    }
}

impl Server {
    async fn answer(self, request: Request<Body>) -> Result<Response<Body>, kube::Error> {
        let (mut parts, body) = request.into_parts();
        let mut object: Value = serde_json::from_slice(&body.collect_bytes().await?).unwrap_or_default();
        let method = parts.method.to_string();
        let path = parts.uri.path().to_owned();
        self.translate(&method, &path, &mut object);
        let last = path.rsplit('/').next().unwrap();
        let name = object["metadata"]["name"].as_str().unwrap_or(last);

        let logged = match object["reason"].as_str() {
            Some(reason) if last == "events" => format!("EVENT {reason}"),
            _ => format!("{method} {name}"),
        };

        self.requests.lock().unwrap().push(logged);

        let failure = |code: u16, reason: &str, cause: &str| {
            let details = json!({ "causes": [{ "reason": cause }] });

            (
                code,
                json!({ "kind": "Status", "status": "Failure", "code": code, "reason": reason, "details": details }),
            )
        };

        let (code, document) = if path == "/apis/example.com/v1" {
            let served = [("herds", "Herd"), ("herds/scale", "Scale"), ("flocks", "Flock")];

            (
                200,
                json!({ "resources": served.map(|(name, kind)| json!({ "name": name, "kind": kind })) }),
            )
        } else if self.has(&format!("{method} {name}")) || self.has(&format!("{method} {last}")) {
            failure(403, "Forbidden", "Test")
        } else if method == "POST" && last == "pods" && self.has("TERMINATING") {
            failure(403, "Forbidden", "NamespaceTerminating")
        } else if method == "PUT" && self.has(&format!("CONFLICT {name}")) {
            self.refused
                .lock()
                .unwrap()
                .retain(|rule| !rule.starts_with("CONFLICT"));

            failure(409, "Conflict", "Test")
        } else {
            parts.uri = parts.uri.to_string().replace("/v2/", "/v1/").parse().unwrap();
            let body = Body::from(object.to_string().into_bytes());
            let response = self.inner.send(Request::from_parts(parts, body)).await;

            while method == "GET" && self.has(&format!("WATCH {last}")) {
                pass(1).await;
            }

            return response;
        };

        Ok(Response::builder()
            .status(code)
            .body(Body::from(document.to_string().into_bytes()))
            .unwrap())
    }

    fn has(&self, rule: &str) -> bool {
        self.refused.lock().unwrap().contains(&rule)
    }

    /// Expresses generated names, preconditions, updates and strategic patches as merge patches.
    fn translate(&self, method: &str, path: &str, object: &mut Value) {
        let metadata = object["metadata"].clone();

        if method == "POST" {
            object["metadata"]["namespace"] = "a".into();
        }

        if let Some(prefix) = metadata["generateName"]
            .as_str()
            .filter(|_| metadata["name"].is_null())
        {
            object["metadata"]["name"] = format!("{prefix}{}", self.requests.lock().unwrap().len()).into();
        }

        if let Some(version) = object.pointer("/preconditions/resourceVersion").cloned() {
            object["metadata"]["resourceVersion"] = version;
        }

        if metadata["ownerReferences"][0]["$patch"] == "delete" {
            object["metadata"]["ownerReferences"] = Value::Null;
        }

        if metadata["$deleteFromPrimitiveList/finalizers"].is_array() {
            *object = json!({ "metadata": { "finalizers": null } });
        }

        if let Some(resource) = path
            .split('/')
            .find(|word| method == "PUT" && REPLACED.contains(word))
        {
            remove_others(
                object,
                &self.api.get(resource, metadata["name"].as_str().unwrap()),
            );
        }
    }
}

/// Adds a null to `new` for each field that only `old` has.
fn remove_others(new: &mut Value, old: &Value) {
    if let (Value::Object(new), Value::Object(old)) = (new, old) {
        for (name, old) in old {
            remove_others(new.entry(name).or_insert(Value::Null), old);
        }
    }
}

/// The change with which the deletion of an object begins.
fn deletion() -> Value {
    json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } })
}

fn owner(version: &str, kind: &str, name: &str) -> Value {
    json!([{ "apiVersion": version, "kind": kind, "name": name, "uid": name, "controller": true }])
}

/// A workload whose pods have the label `app: db`.
fn workload(replicas: i32) -> Value {
    let template = json!({ "metadata": { "labels": { "app": "db" } }, "spec": {} });
    json!({ "spec": { "replicas": replicas, "selector": { "matchLabels": { "app": "db" } }, "template": template } })
}

fn parallel_set(replicas: i32) -> Value {
    let mut set = workload(replicas);
    set["spec"]["podManagementPolicy"] = "Parallel".into();
    set["spec"]["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" } }]);
    set
}

#[tokio::test(start_paused = true)]
async fn a_refused_claim_or_pod_delays_no_other_ordinal() {
    let cluster = Cluster::start(ControllerName::StatefulSet, &["POST db-1", "POST data-db-2"]);
    cluster.put("statefulsets", "db", parallel_set(4));
    pass(3).await;
    assert_eq!(cluster.names("pods"), "db-0 db-3");
    cluster.api.delete("pods", "db-0");

    cluster
        .api
        .merge("pods", "db-3", json!({ "status": { "phase": "Failed" } }));

    pass(3).await;
    assert_eq!(cluster.names("pods"), "db-0 db-3");

    assert!(
        cluster.api.get("pods", "db-3")["status"].is_null(),
        "the failed pod is replaced"
    );
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_not_scaled_away_before_its_claim_has_the_right_owner() {
    let cluster = Cluster::start(ControllerName::StatefulSet, &["PUT data-db-0"]);
    cluster.put("statefulsets", "db", parallel_set(1));
    pass(2).await;
    let spec = json!({ "replicas": 0, "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" } });
    cluster.put("statefulsets", "db", json!({ "spec": spec }));
    pass(2).await;
    assert_eq!(cluster.names("pods"), "db-0");
    cluster.refused.lock().unwrap().clear();
    pass(30).await;
    assert_eq!(cluster.names("pods"), "");

    assert_eq!(
        cluster.api.get(CLAIMS, "data-db-0")["metadata"]["ownerReferences"][0]["name"],
        "db-0"
    );
}

#[tokio::test(start_paused = true)]
async fn a_lost_claim_of_a_pending_pod_and_a_lost_revision_return() {
    let cluster = Cluster::start(ControllerName::StatefulSet, &[]);
    cluster.put("statefulsets", "db", parallel_set(1));
    pass(2).await;

    cluster
        .api
        .merge("pods", "db-0", json!({ "status": { "phase": "Pending" } }));

    for resource in [CLAIMS, "controllerrevisions"] {
        pass(5).await;
        let name = cluster.names(resource);
        assert!(!name.is_empty());
        cluster.api.delete(resource, &name);
        pass(5).await;
        assert_eq!(cluster.names(resource), name);
    }
}

#[tokio::test(start_paused = true)]
async fn an_ended_orphan_does_not_block_its_ordinal() {
    let cluster = Cluster::start(ControllerName::StatefulSet, &[]);

    cluster.put(
        "pods",
        "db-0",
        json!({ "metadata": { "labels": { "app": "db" } }, "status": { "phase": "Failed" } }),
    );

    cluster.put("statefulsets", "db", workload(1));
    pass(5).await;
    let pod = cluster.api.get("pods", "db-0");

    assert!(
        pod["status"].is_null() && pod["metadata"]["ownerReferences"][0]["uid"] == "db",
        "{pod}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_cannot_be_adopted_is_not_replaced() {
    let cluster = Cluster::start(ControllerName::ReplicaSet, &["PATCH alone"]);
    cluster.add_pod("alone", "db", Value::Null);
    cluster.put("replicasets", "db", workload(1));
    pass(3).await;
    assert_eq!(cluster.api.all("pods").len(), 1);
    cluster.refused.lock().unwrap().clear();
    pass(30).await;

    assert_eq!(
        cluster.api.get("pods", "alone")["metadata"]["ownerReferences"][0]["uid"],
        "db"
    );
}

#[tokio::test(start_paused = true)]
async fn an_old_set_that_cannot_be_deleted_does_not_hide_the_status() {
    let cluster = Cluster::start(ControllerName::Deployment, &["DELETE old"]);
    let mut set = workload(0);

    set["metadata"] =
        json!({ "labels": { "app": "db" }, "ownerReferences": owner("apps/v1", "Deployment", "web") });

    set["spec"]["template"]["spec"]["hostname"] = "old".into();

    for name in ["old", "older"] {
        cluster.put("replicasets", name, set.clone());
    }

    cluster.put("deployments", "web", workload(0));
    let spec = json!({ "paused": true, "revisionHistoryLimit": 0 });

    cluster.put(
        "deployments",
        "web",
        json!({ "metadata": { "generation": 3 }, "spec": spec }),
    );

    pass(5).await;
    assert_eq!(cluster.names("replicasets"), "old");

    assert_eq!(
        cluster.api.get("deployments", "web")["status"]["observedGeneration"],
        3
    );
}

/// The allowed evictions, the expected pods, and the reason and message of the condition.
fn budget(cluster: &Cluster) -> String {
    let status = &cluster.api.get(BUDGETS, "one")["status"];

    let [reason, message] =
        ["reason", "message"].map(|field| status["conditions"][0][field].as_str().unwrap());

    format!(
        "{} of {} {reason} {message}",
        status["disruptionsAllowed"], status["expectedPods"]
    )
}

#[tokio::test(start_paused = true)]
async fn a_budget_follows_the_scale_of_any_owner_and_allows_nothing_without_one() {
    let cluster = Cluster::start(ControllerName::Disruption, &[]);
    cluster.put("herds", "herd", workload(2));
    cluster.put("deployments", "web", workload(2));
    let set = json!({ "metadata": { "ownerReferences": owner("apps/v1", "Deployment", "web") } });

    for name in ["old", "new"] {
        cluster.put("replicasets", name, set.clone());
        cluster.add_pod(&format!("web-{name}"), "db", owner("apps/v1", "ReplicaSet", name));

        cluster.add_pod(
            &format!("herd-{name}"),
            "db",
            owner("example.com/v1", "Herd", "herd"),
        );
    }

    let spec = json!({ "maxUnavailable": 2, "selector": { "matchLabels": { "app": "db" } } });
    cluster.put(BUDGETS, "one", json!({ "spec": spec }));
    pass(2).await;
    assert_eq!(budget(&cluster), "2 of 4 SufficientPods ");
    cluster.put("herds", "herd", workload(3));
    pass(35).await;
    assert_eq!(budget(&cluster), "1 of 5 SufficientPods ");

    let mut earlier = owner("apps/v1", "ReplicaSet", "new");
    earlier[0]["uid"] = "earlier".into();

    for (owners, why) in [
        (
            owner("example.com/v1", "Flock", "flock"),
            "flocks.example.com does not implement the scale subresource",
        ),
        (
            owner("apps/v1", "StatefulSet", "gone"),
            r#"found no controllers for pod "other""#,
        ),
        (earlier, r#"found no controllers for pod "other""#),
    ] {
        cluster.add_pod("other", "db", owners);
        pass(2).await;
        assert_eq!(budget(&cluster), format!("0 of 5 SyncFailed {why}"));
    }

    cluster.api.delete("pods", "other");
    pass(2).await;
    assert_eq!(budget(&cluster), "1 of 5 SufficientPods ");
}

#[tokio::test(start_paused = true)]
async fn a_budget_follows_a_built_in_workload_without_polling() {
    let cluster = Cluster::start(ControllerName::Disruption, &[]);
    cluster.put("statefulsets", "db", workload(2));
    cluster.add_pod("db-0", "db", owner("apps/v1", "StatefulSet", "db"));
    let spec = json!({ "maxUnavailable": 2, "selector": { "matchLabels": { "app": "db" } } });
    cluster.put(BUDGETS, "one", json!({ "spec": spec }));
    pass(2).await;
    assert_eq!(budget(&cluster), "1 of 2 SufficientPods ");

    let reads = cluster.count("GET db");
    pass(300).await;
    assert!(reads > 0);
    assert_eq!(cluster.count("GET db"), reads);

    cluster.put("statefulsets", "db", workload(3));
    pass(2).await;
    assert_eq!(budget(&cluster), "0 of 3 InsufficientPods ");
}

#[tokio::test(start_paused = true)]
async fn a_disruption_that_did_not_happen_is_withdrawn() {
    let cluster = Cluster::start(ControllerName::Disruption, &[]);
    let reasons = ["EvictionByEvictionAPI", "TerminationByKubelet"];

    for reason in reasons {
        let since = values::time::format(controller_runtime::clock::now());
        let condition = json!({ "type": "DisruptionTarget", "status": "True", "reason": reason, "lastTransitionTime": since });
        cluster.put("pods", reason, json!({ "status": { "conditions": [condition] } }));
    }

    let states =
        || reasons.map(|name| cluster.api.get("pods", name)["status"]["conditions"][0]["status"].clone());

    pass(110).await;
    assert_eq!(states(), ["True", "True"]);
    pass(20).await;
    assert_eq!(states(), ["False", "True"]);
}

fn complete() -> Value {
    let since = values::time::format(controller_runtime::clock::now());
    json!({ "conditions": [{ "type": "Complete", "status": "True", "lastTransitionTime": since }] })
}

#[tokio::test(start_paused = true)]
async fn history_that_cannot_be_deleted_does_not_stop_a_schedule() {
    let cluster = Cluster::start(ControllerName::CronJob, &["DELETE old"]);
    let metadata = json!({ "ownerReferences": owner("batch/v1", "CronJob", "tick") });

    cluster.put(
        "jobs",
        "old",
        json!({ "metadata": metadata, "status": complete() }),
    );

    let spec =
        json!({ "schedule": "* * * * *", "successfulJobsHistoryLimit": 0, "jobTemplate": { "spec": {} } });

    cluster.put(
        "cronjobs",
        "tick",
        json!({ "metadata": { "creationTimestamp": "2026-01-01T00:00:00Z" }, "spec": spec }),
    );

    pass(190).await;

    assert_eq!(
        cluster.names("jobs"),
        "old tick-29453761 tick-29453762 tick-29453763"
    );

    assert_eq!(
        cluster.api.get("cronjobs", "tick")["status"]["lastScheduleTime"],
        "2026-01-01T00:03:00Z"
    );
}

#[tokio::test(start_paused = true)]
async fn a_finished_job_of_any_manager_expires_and_its_pods_lose_their_finalizer() {
    let cluster = Cluster::start(ControllerName::Job, &["PATCH first"]);
    let spec = json!({ "managedBy": "example.com/queue", "ttlSecondsAfterFinished": 10 });
    cluster.put("jobs", "work", json!({ "spec": spec, "status": complete() }));

    let metadata =
        json!({ "ownerReferences": owner("batch/v1", "Job", "work"), "finalizers": [JOB_TRACKING, "other"] });

    for name in ["first", "second"] {
        cluster.put("pods", name, json!({ "metadata": metadata }));
    }

    let finalizers = || cluster.api.get("pods", "second")["metadata"]["finalizers"].clone();
    pass(5).await;

    assert_eq!(
        (cluster.names("jobs"), finalizers()),
        ("work".to_owned(), json!([JOB_TRACKING, "other"]))
    );

    pass(10).await;

    assert_eq!(
        (cluster.names("jobs"), finalizers()),
        (String::new(), json!(["other"]))
    );
}

#[tokio::test(start_paused = true)]
async fn a_job_adopts_with_its_finalizer_and_ends_although_the_finalizer_stays() {
    let cluster = Cluster::start(ControllerName::Job, &[]);
    cluster.add_pod("alone", "db", Value::Null);
    let spec = json!({ "parallelism": 1, "activeDeadlineSeconds": 10, "selector": { "matchLabels": { "app": "db" } } });
    cluster.put("jobs", "work", json!({ "spec": spec }));
    pass(5).await;

    assert_eq!(
        cluster.api.get("pods", "alone")["metadata"]["finalizers"],
        json!([JOB_TRACKING])
    );

    cluster.refused.lock().unwrap().push("PATCH alone");
    pass(10).await;
    assert_eq!(cluster.names("pods"), "");
}
