//! Runs controllers behind a proxy that records their requests, answers some itself, and can hold back watches.

use std::sync::{Arc, Mutex};

use api_objects::tree::str_at;
use http::{Request, Response};
use json_tree::{Value, json};
use kube::client::Body;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::FakeApi;
use crate::{ControllerMetrics, ControllerName, ControllerOptions};

#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) query: String,
    pub(super) content_type: String,
    pub(super) body: Value,
}

type Answer = Box<dyn Fn(&Call) -> Option<(u16, Value)> + Send>;

/// The controllers run until it is dropped. They make their first request when the test waits.
pub(super) struct Spy {
    pub(super) metrics: ControllerMetrics,
    state: Arc<SpyState>,
    _leading: DropGuard,
}

#[derive(Default)]
struct SpyState {
    calls: Mutex<Vec<Call>>,
    answer: Mutex<Option<Answer>>,
    /// The resources whose watches deliver nothing.
    frozen: watch::Sender<&'static [&'static str]>,
}

/// The default options for these controllers.
pub(super) fn only(controllers: &[ControllerName]) -> ControllerOptions {
    ControllerOptions {
        controllers: controllers.to_vec(),
        ..ControllerOptions::new(String::new())
    }
}

/// The answer for a request that has failed.
pub(super) fn refusal(code: u16, reason: &str) -> (u16, Value) {
    (
        code,
        json!({ "kind": "Status", "status": "Failure", "code": code, "reason": reason }),
    )
}

impl Spy {
    pub(super) fn lead(api: &FakeApi, options: ControllerOptions) -> Spy {
        let state = Arc::<SpyState>::default();
        let shared = Arc::clone(&state);
        let server = api.client();

        let service = tower::service_fn(move |request: Request<Body>| {
            let state = Arc::clone(&shared);
            let server = server.clone();
            async move { state.pass_on(&server, request).await }
        });

        let client = kube::Client::new(service, "default");
        let cancel = CancellationToken::new();
        let metrics = options.metrics.clone();
        tokio::spawn(crate::run(|_| client.clone(), options, cancel.clone()));

        Spy {
            metrics,
            state,
            _leading: cancel.drop_guard(),
        }
    }

    /// From now on, the server does not get the requests for which `answer` has a code and a body.
    pub(super) fn answer(&self, answer: impl Fn(&Call) -> Option<(u16, Value)> + Send + 'static) {
        *self.state.answer.lock().unwrap() = Some(Box::new(answer));
    }

    /// Holds back the changes of these resources, and releases those of all others.
    pub(super) fn freeze(&self, resources: &'static [&'static str]) {
        self.state.frozen.send_replace(resources);
    }

    /// The requests, other than reads, whose path contains `part`.
    pub(super) fn writes(&self, part: &str) -> Vec<Call> {
        let calls = self.state.calls.lock().unwrap();

        calls
            .iter()
            .filter(|call| call.method != "GET" && call.path.contains(part))
            .cloned()
            .collect()
    }

    /// The messages of the events with this reason.
    pub(super) fn events(&self, reason: &str) -> Vec<String> {
        let events = self
            .writes("/events")
            .into_iter()
            .filter(|call| call.body["reason"] == reason);

        events
            .map(|call| str_at(&call.body, "message").to_owned())
            .collect()
    }

    #[track_caller]
    pub(super) fn assert_metrics(&self, lines: &[&str]) {
        let page = self.metrics.page();

        for line in lines {
            assert!(page.lines().any(|shown| shown == *line), "{line} in {page}");
        }
    }
}

impl SpyState {
    async fn pass_on(&self, server: &kube::Client, request: Request<Body>) -> kube::Result<Response<Body>> {
        let (parts, body) = request.into_parts();

        let content_type = parts
            .headers
            .get("content-type")
            .map_or("", |value| value.to_str().unwrap());

        let mut call = Call {
            method: parts.method.to_string(),
            path: parts.uri.path().to_owned(),
            query: parts.uri.query().unwrap_or_default().to_owned(),
            content_type: content_type.to_owned(),
            body: serde_json::from_slice(&body.collect_bytes().await?).unwrap_or_default(),
        };

        let number = self.record(&call);
        let body = |tree: &Value| Body::from(tree.to_string().into_bytes());

        let answer = self
            .answer
            .lock()
            .unwrap()
            .as_ref()
            .and_then(|answer| answer(&call));

        if let Some((code, tree)) = answer {
            return Ok(Response::builder().status(code).body(body(&tree)).unwrap());
        }

        if let Some(prefix) = call.body["metadata"]["generateName"]
            .as_str()
            .filter(|_| call.method == "POST")
        {
            call.body["metadata"]["name"] = format!("{prefix}{number}").into();
        }

        let response = server.send(Request::from_parts(parts, body(&call.body))).await;

        if call.query.contains("watch=true") {
            let resource = call.path.rsplit('/').next().unwrap_or_default();

            self.frozen
                .subscribe()
                .wait_for(|frozen| !frozen.contains(&resource))
                .await
                .unwrap();
        }

        response
    }

    fn record(&self, call: &Call) -> usize {
        let mut calls = self.calls.lock().unwrap();
        calls.push(call.clone());
        calls.len()
    }
}
