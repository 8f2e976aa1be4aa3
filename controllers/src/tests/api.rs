//! An API in memory that knows an object by its resource and name. It validates nothing, and every patch is a merge patch,
//! which can also delete the items of a list by their uid.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use api_objects::tree::str_at;
use http::{Method, Request, Response};
use json_tree::{Value, json};
use kube::client::Body;
use tokio::sync::watch;

#[derive(Clone)]
pub(super) struct FakeApi(watch::Sender<FakeApiState>);

#[derive(Default)]
struct FakeApiState {
    objects: BTreeMap<(String, String), Value>,
    /// The resource and the event of each change. The number of changes is the resource version.
    changes: Vec<(String, Value)>,
    has_no_quorum: bool,
}

impl FakeApi {
    /// Also lets the wall clock follow the paused time.
    pub(super) fn new() -> FakeApi {
        controller_runtime::clock::simulate("2026-01-01T00:00:00Z".parse().unwrap());
        FakeApi(watch::Sender::default())
    }

    pub(super) fn client(&self) -> kube::Client {
        let api = self.clone();

        let service = tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();

            async move {
                let (code, text) = api.answer(request).await;

                let response = Response::builder()
                    .status(code)
                    .body(Body::from(text.into_bytes()));

                Ok::<_, Infallible>(response.unwrap())
            }
        });

        kube::Client::new(service, "default")
    }

    /// Without a quorum, the writes of clients fail.
    pub(super) fn set_quorum(&self, has_quorum: bool) {
        self.0.send_modify(|state| state.has_no_quorum = !has_quorum);
    }

    /// Null if the object does not exist.
    pub(super) fn get(&self, resource: &str, name: &str) -> Value {
        self.0
            .borrow()
            .objects
            .get(&(resource.to_owned(), name.to_owned()))
            .cloned()
            .unwrap_or_default()
    }

    pub(super) fn all(&self, resource: &str) -> Vec<Value> {
        let state = self.0.borrow();

        state
            .objects
            .iter()
            .filter(|((kind, _), _)| kind == resource)
            .map(|(_, one)| one.clone())
            .collect()
    }

    /// Changes an object, or creates it. Pods and claims are in the namespace `a`.
    pub(super) fn merge(&self, resource: &str, name: &str, patch: Value) -> Value {
        let mut object = self.get(resource, name);
        let version = (self.0.borrow().changes.len() + 1).to_string();

        if object.is_null() {
            let namespace = if ["pods", "persistentvolumeclaims"].contains(&resource) {
                "a"
            } else {
                ""
            };

            object = json!({ "metadata": { "name": name, "namespace": namespace, "uid": version } });
        }

        merge(&mut object, patch);
        object["metadata"]["resourceVersion"] = version.into();

        self.0.send_modify(|state| {
            state
                .objects
                .insert((resource.to_owned(), name.to_owned()), object.clone());

            state.changes.push((
                resource.to_owned(),
                json!({ "type": "MODIFIED", "object": object }),
            ));
        });

        object
    }

    pub(super) fn delete(&self, resource: &str, name: &str) {
        self.0.send_modify(|state| {
            if let Some(mut object) = state.objects.remove(&(resource.to_owned(), name.to_owned())) {
                object["metadata"]["resourceVersion"] = (state.changes.len() + 1).to_string().into();

                state.changes.push((
                    resource.to_owned(),
                    json!({ "type": "DELETED", "object": object }),
                ));
            }
        });
    }

    async fn answer(&self, request: Request<Body>) -> (u16, String) {
        let (parts, body) = request.into_parts();
        let body: Value = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap_or_default();

        let mut words: Vec<&str> = parts
            .uri
            .path()
            .split('/')
            .skip_while(|word| !word.starts_with('v'))
            .skip(1)
            .collect();

        if words.len() > 2 && words[0] == "namespaces" {
            words.drain(..2);
        }

        if words.is_empty() {
            // Discovery lists the resources that have objects.
            let resources: Vec<_> = self
                .0
                .borrow()
                .objects
                .keys()
                .map(|(name, _)| json!({ "name": name }))
                .collect();

            return (200, json!({ "resources": resources }).to_string());
        }

        let resource = words[0];
        let name = words.get(1).copied().unwrap_or(str_at(&body, "metadata.name"));
        let mut query = parts.uri.query().unwrap_or_default().split('&');

        if let Some(from) = query.find_map(|part| part.strip_prefix("resourceVersion=")) {
            return (200, self.watch(resource, from.parse().unwrap()).await);
        }

        let failure = |code: u16, reason: &str| {
            (
                code,
                json!({ "kind": "Status", "status": "Failure", "code": code, "reason": reason }).to_string(),
            )
        };

        let stored = self.get(resource, name);
        let version = &body["metadata"]["resourceVersion"];
        let has_no_quorum = self.0.borrow().has_no_quorum;
        let position = self.0.borrow().changes.len().to_string();

        let answer = match parts.method {
            Method::GET if name.is_empty() => {
                json!({ "metadata": { "resourceVersion": position }, "items": self.all(resource) })
            }
            _ if has_no_quorum => return failure(503, "ServiceUnavailable"),
            Method::POST if words.len() == 1 && stored.is_null() => self.merge(resource, name, body.clone()),
            Method::POST if words.len() == 1 => return failure(409, "AlreadyExists"),
            _ if stored.is_null() => return failure(404, "NotFound"),
            _ if version.is_string() && *version != stored["metadata"]["resourceVersion"] => {
                return failure(409, "Conflict");
            }
            Method::GET => stored,
            Method::POST => self.merge(
                resource,
                name,
                json!({ "spec": { "nodeName": body["target"]["name"] } }),
            ),
            Method::DELETE => {
                self.delete(resource, name);
                stored
            }
            _ => self.merge(resource, name, body.clone()),
        };

        (200, answer.to_string())
    }

    /// Ends after the next changes. The client pauses after a watch that ends at once.
    async fn watch(&self, resource: &str, from: usize) -> String {
        tokio::time::sleep(Duration::from_millis(100)).await;

        let lines = |state: &FakeApiState| -> String {
            let changes = state.changes[from..].iter().filter(|(kind, _)| kind == resource);
            changes.map(|(_, event)| event.to_string() + "\n").collect()
        };

        lines(
            &self
                .0
                .subscribe()
                .wait_for(|state| !lines(state).is_empty())
                .await
                .unwrap(),
        )
    }
}

fn merge(into: &mut Value, patch: Value) {
    match (into, patch) {
        (Value::Object(into), Value::Object(patch)) => {
            for (name, value) in patch {
                merge(into.entry(name).or_insert(Value::Null), value);
            }

            into.retain(|_, value| !value.is_null());
        }
        (Value::Array(into), patch) if patch[0]["$patch"] == "delete" => {
            let deleted = patch.as_array().unwrap();
            into.retain(|item| deleted.iter().all(|deleted| deleted["uid"] != item["uid"]));
        }
        (into, patch) => *into = patch,
    }
}
