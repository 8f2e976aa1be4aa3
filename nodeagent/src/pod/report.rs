//! Sends the status of a pod to the API server, and deletes the object of a pod that has stopped.
//!
//! Each pod has a task of its own, so that its worker never waits for the API server. Only the latest status is sent.
//!
//! Upstream: `pkg/kubelet/status`.

use std::time::Duration;

use ::controller_runtime::failure::is_not_found;
use ::controller_runtime::{Client, DeleteOptions, PatchKind, ResourceType};
use controller_runtime::ObjectPath;
use json_tree::{Map, Value, json};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::sync::watch;

use super::resize;
use crate::model::spec;
use crate::request::{self, CONFLICT, is_refused};

/// Pause after a failed request.
const RETRY: Duration = Duration::from_secs(2);
/// Pause before the same difference is corrected again, so that two clients do not overwrite each other at full speed.
const REPEAT: Duration = Duration::from_millis(250);

const NOT_FOUND: u16 = 404;

/// The desired state of the pod's object.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PodStatusReport {
    /// Uid of the object in the API; `None` if a static pod has none yet.
    pub object: Option<String>,
    /// The status; `None` before the first observation.
    pub status: Option<PodStatus>,
    /// Whether to delete the object, because deletion was requested and no container runs.
    pub delete: bool,
    /// The status that the API server has, according to the watch.
    pub stored: PodStatus,
    /// The resource version of `stored`. A client that undoes a write of the agent may leave the same status as before it.
    pub version: Option<String>,
}

impl PodStatusReport {
    /// Whether this report has the same difference as an earlier one.
    fn repeats(&self, earlier: &PodStatusReport) -> bool {
        let Some(status) = &self.status else {
            return false;
        };

        let is_same =
            self.status == earlier.status && self.stored == earlier.stored && self.delete == earlier.delete;

        is_same && patch(&self.stored, status).is_some()
    }
}

/// Sends reports until the channel closes or the agent has deleted the object.
pub async fn run(client: Client, pod: std::sync::Arc<Pod>, mut reports: watch::Receiver<PodStatusReport>) {
    let mut has_warned = false;
    let mut sent = PodStatusReport::default();

    loop {
        let is_repeated = reports.borrow().repeats(&sent);

        if is_repeated {
            tokio::time::sleep(REPEAT).await;
        }

        let report = reports.borrow_and_update().clone();

        match request::within(request::LONG, Box::pin(send(&client, &pod, &report))).await {
            Ok(SendOutcome::Deleted) => return,
            Ok(SendOutcome::Done) => {
                sent = report;

                if reports.changed().await.is_err() {
                    return;
                }
            }
            Err(error) => {
                if is_refused(&error) && !has_warned {
                    has_warned = true;
                    tracing::warn!(pod = spec::full_name(&pod), %error, "the API server refused the status of a pod, retrying");
                } else {
                    tracing::debug!(pod = spec::full_name(&pod), %error, "failed to update pod status, retrying");
                }

                // A newer report that arrives during the pause is sent next.
                if let Ok(Err(_closed)) = tokio::time::timeout(RETRY, reports.changed()).await {
                    return;
                }
            }
        }
    }
}

enum SendOutcome {
    Done,
    Deleted,
}

async fn send(client: &Client, pod: &Pod, report: &PodStatusReport) -> Result<SendOutcome, kube::Error> {
    let resource = ResourceType::of::<Pod>();

    if let (Some(status), Some(object)) = (&report.status, &report.object)
        && let Some(status) = patch(&report.stored, status)
    {
        let body = json!({ "metadata": { "uid": object }, "status": status });
        let path = ObjectPath::namespaced(spec::namespace(pod), spec::name(pod)).status();
        let result = client.patch(&resource, path, PatchKind::Strategic, &body).await;

        match result {
            // The watch delivers the deletion, or another version if the object exists after all.
            Err(error) if is_not_found(&error) => return Ok(SendOutcome::Done),
            // The last status of a pod is lost with its object anyway.
            Err(error) if report.delete && is_refused(&error) => {
                let pod = spec::full_name(pod);
                tracing::warn!(pod, %error, "the API server refused the status of a pod that is deleted now");
            }
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }

    // The object that shows a static pod belongs to the task of the mirrors.
    if !report.delete || spec::is_static(pod) {
        return Ok(SendOutcome::Done);
    }

    let options = DeleteOptions {
        grace_period_seconds: Some(0),
        ..DeleteOptions::of(spec::uid(pod))
    };

    let result = client
        .delete(&resource, spec::namespace(pod), spec::name(pod), &options)
        .await;

    match result {
        Err(error) if !is_gone(&error) => Err(error),
        _ => Ok(SendOutcome::Deleted),
    }
}

/// Whether the object no longer exists. Another object with the same name counts as well.
fn is_gone(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, NOT_FOUND | CONFLICT))
}

/// Returns the strategic merge patch that turns `stored` into `wanted`; `None` if they are equal. It does not contain
/// conditions that other clients own.
pub fn patch(stored: &PodStatus, wanted: &PodStatus) -> Option<Value> {
    let tree = |status: &PodStatus| match json_tree::to_value(status) {
        Ok(Value::Object(map)) => map,
        _ => Map::new(),
    };

    let old = tree(stored);
    let new = tree(wanted);
    let mut patch = Map::new();

    for (key, value) in &new {
        let before = old.get(key);

        match key.as_str() {
            "conditions" => {
                let changed = changed_conditions(before, value);

                if !changed.is_empty() {
                    patch.insert(key.clone(), Value::Array(changed));
                }
            }
            "podIPs" | "hostIPs" if before != Some(value) => {
                patch.insert(key.clone(), replaced_ips(before, value));
            }
            _ if before != Some(value) => {
                patch.insert(key.clone(), value.clone());
            }
            _ => {}
        }
    }

    // Other fields (nominatedNodeName, resize, claims) belong to other clients.
    for key in ["reason", "message", "podIP", "podIPs"] {
        if old.contains_key(key) && !new.contains_key(key) {
            let removal = if key == "podIPs" {
                replaced_ips(old.get(key), &json!([]))
            } else {
                Value::Null
            };

            patch.insert(key.to_owned(), removal);
        }
    }

    if patch.is_empty() {
        return None;
    }

    Some(Value::Object(patch))
}

/// Returns the changed conditions, and deletions of those of a resize that has ended.
fn changed_conditions(before: Option<&Value>, after: &Value) -> Vec<Value> {
    let old = items(before);
    let new = items(Some(after));
    let mut changes = Vec::new();

    for condition in new {
        if old.contains(condition) {
            continue;
        }

        let mut change = condition.clone();
        let previous = old.iter().find(|other| other["type"] == condition["type"]);

        // A merge keeps missing fields, so an obsolete reason has to be removed explicitly.
        for key in ["reason", "message"] {
            let was_set = previous.is_some_and(|previous| previous.get(key).is_some());

            if was_set && change.get(key).is_none() {
                change[key] = Value::Null;
            }
        }

        changes.push(change);
    }

    for condition in old {
        let is_of_resize = resize::CONDITIONS.iter().any(|kind| condition["type"] == *kind);
        let remains = new.iter().any(|other| other["type"] == condition["type"]);

        if is_of_resize && !remains {
            changes.push(json!({ "type": condition["type"], "$patch": "delete" }));
        }
    }

    changes
}

/// Returns the new addresses, and deletions of the old ones. The API server merges the list by address.
fn replaced_ips(before: Option<&Value>, after: &Value) -> Value {
    let new = items(Some(after));
    let mut changes = new.to_vec();

    for address in items(before) {
        if !new.contains(address) {
            changes.push(json!({ "ip": address["ip"], "$patch": "delete" }));
        }
    }

    Value::Array(changes)
}

/// A missing list counts as an empty one.
fn items(list: Option<&Value>) -> &[Value] {
    match list.and_then(Value::as_array) {
        Some(items) => items.as_slice(),
        None => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(stored: Value, wanted: Value, expected: Value) {
        let of = |value| json_tree::from_value::<PodStatus>(value).expect("a valid status");
        assert_eq!(patch(&of(stored), &of(wanted)).unwrap_or_default(), expected);
    }

    #[test]
    fn only_differences_are_sent() {
        check(
            json!({"phase": "Running"}),
            json!({"phase": "Running"}),
            Value::Null,
        );

        check(
            json!({"phase": "Pending", "reason": "X", "podIPs": [{"ip": "1.1.1.1"}], "nominatedNodeName": "n"}),
            json!({"phase": "Running", "podIPs": [{"ip": "2.2.2.2"}]}),
            json!({"phase": "Running", "reason": null,
                "podIPs": [{"ip": "2.2.2.2"}, {"ip": "1.1.1.1", "$patch": "delete"}]}),
        );
    }

    /// The API server merges the list, and refuses two addresses of one family. No later status was accepted then.
    #[test]
    fn the_old_address_of_a_host_is_removed() {
        check(
            json!({"hostIP": "1.1.1.1", "hostIPs": [{"ip": "1.1.1.1"}]}),
            json!({"hostIP": "2.2.2.2", "hostIPs": [{"ip": "2.2.2.2"}]}),
            json!({"hostIP": "2.2.2.2", "hostIPs": [{"ip": "2.2.2.2"}, {"ip": "1.1.1.1", "$patch": "delete"}]}),
        );
    }

    /// A pod whose status was refused once remained until it was deleted with `--force`.
    #[tokio::test]
    async fn a_refused_status_does_not_keep_a_pod() {
        let service = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
            let (code, status) = match *request.method() {
                http::Method::DELETE => (200, json!({"kind": "Status", "status": "Success"})),
                _ => (
                    422,
                    json!({"kind": "Status", "status": "Failure", "code": 422, "message": "no", "reason": "Invalid"}),
                ),
            };

            let body = http_body_util::Full::new(bytes::Bytes::from(status.to_string()));

            Ok::<_, std::convert::Infallible>(
                http::Response::builder()
                    .status(code)
                    .body(body)
                    .expect("a response"),
            )
        });

        let client = Client::new(kube::Client::new(service, "default"));

        let status = Some(PodStatus {
            phase: Some("Failed".into()),
            ..PodStatus::default()
        });

        let object = Some("u".to_owned());

        let report = |delete| PodStatusReport {
            object: object.clone(),
            status: status.clone(),
            delete,
            ..PodStatusReport::default()
        };

        assert!(
            send(&client, &Pod::default(), &report(false)).await.is_err(),
            "it is sent again"
        );

        assert!(matches!(
            send(&client, &Pod::default(), &report(true)).await,
            Ok(SendOutcome::Deleted)
        ));
    }

    #[test]
    fn the_conditions_of_a_resize_are_removed_after_it() {
        check(
            json!({"conditions": [{"type": "PodResizePending", "status": "True"}, {"type": "x", "status": "True"}]}),
            json!({"conditions": []}),
            json!({"conditions": [{"type": "PodResizePending", "$patch": "delete"}]}),
        );
    }

    #[test]
    fn only_changed_conditions_are_sent() {
        let of = |status: &str, reason: Option<&str>| {
            let mut condition = json!({"type": "Ready", "status": status});

            if let Some(reason) = reason {
                condition["reason"] = json!(reason);
            }

            condition
        };

        check(
            json!({"conditions": [{"type": "Initialized", "status": "True"}, of("False", Some("ContainersNotReady"))]}),
            json!({"conditions": [{"type": "Initialized", "status": "True"}, of("True", None)]}),
            json!({"conditions": [{"type": "Ready", "status": "True", "reason": null}]}),
        );
    }

    /// The server gives these answers in order; 0 stands for none. Each time it has accepted the status or has not found the
    /// pod, the watch delivers a new version with the old status.
    #[tokio::test(start_paused = true)]
    async fn a_status_is_sent_until_the_stored_one_is_equal() {
        const CODES: [u16; 6] = [0, 409, 200, 404, 200, 200];
        let (asked, mut requests) = tokio::sync::mpsc::unbounded_channel();
        let mut codes = CODES.into_iter();

        let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            let code = codes.next().expect("no further request");
            asked.send(code).expect("the test listens");

            async move {
                if code == 0 {
                    std::future::pending::<()>().await;
                }

                let status = json!({"kind": "Status", "status": "Failure", "code": code, "metadata": {}});
                let body = http_body_util::Full::new(bytes::Bytes::from(status.to_string()));
                http::Response::builder().status(code).body(body)
            }
        });

        let status = PodStatus {
            phase: Some("Running".into()),
            ..PodStatus::default()
        };

        let first = PodStatusReport {
            object: Some("u".into()),
            status: Some(status.clone()),
            ..PodStatusReport::default()
        };

        let (reports, receiver) = watch::channel(first);

        tokio::spawn(run(
            Client::new(kube::Client::new(service, "default")),
            Default::default(),
            receiver,
        ));

        for (index, code) in CODES.into_iter().enumerate() {
            let request = tokio::time::timeout(request::LONG * 2, requests.recv()).await;
            assert_eq!(request.ok().flatten(), Some(code), "{index}");

            if matches!(code, 200 | 404) {
                reports.send_modify(|report| report.version = Some(index.to_string()));
            }
        }

        reports.send_modify(|report| report.stored = status);

        assert!(
            tokio::time::timeout(Duration::from_secs(600), requests.recv())
                .await
                .is_err()
        );
    }

    /// The API server refuses a patch that would change the uid.
    #[tokio::test]
    async fn a_status_names_the_uid_of_its_pod() {
        let service = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
            let body = request.into_body().collect_bytes().await.expect("a body");

            assert_eq!(
                serde_json::from_slice::<Value>(&body).expect("JSON")["metadata"]["uid"],
                "u"
            );

            let status = json!({"kind": "Status", "status": "Failure", "code": 409, "metadata": {}});

            http::Response::builder()
                .status(409)
                .body(http_body_util::Full::new(bytes::Bytes::from(status.to_string())))
        });

        let status = Some(PodStatus {
            phase: Some("Running".into()),
            ..PodStatus::default()
        });

        let report = PodStatusReport {
            object: Some("u".into()),
            status,
            ..PodStatusReport::default()
        };

        let sent = send(
            &Client::new(kube::Client::new(service, "default")),
            &Pod::default(),
            &report,
        )
        .await;

        assert!(matches!(sent, Err(kube::Error::Api(status)) if status.code == 409));
    }
}
