//! A client of the API in memory that records its requests, and lets some of them fail.

use std::sync::{Arc, Mutex};

use http::{Request, Response};
use json_tree::{Value, json};
use kube::client::Body;

use crate::tests::FakeApi;

#[derive(Clone, Copy)]
pub(super) enum Fault {
    Refused,
    /// The request gets no answer.
    Stuck,
    /// The request reaches the API after ten seconds.
    Late,
    /// An API without objects answers, as a cache would that is behind.
    Empty,
}

/// A request is named by its method and its path without group and namespace, such as `PATCH pods/db/status`.
#[derive(Clone)]
pub(super) struct Proxy {
    api: FakeApi,
    empty: FakeApi,
    fault: Arc<Mutex<Option<(&'static str, Fault)>>>,
    requests: Arc<Mutex<Vec<(String, Value)>>>,
}

impl Proxy {
    pub(super) fn to(api: &FakeApi) -> Proxy {
        Proxy {
            api: api.clone(),
            empty: FakeApi::new(),
            fault: Arc::default(),
            requests: Arc::default(),
        }
    }

    pub(super) fn fail(&self, request: &'static str, fault: Fault) {
        *self.fault.lock().unwrap() = Some((request, fault));
    }

    pub(super) fn repair(&self) {
        *self.fault.lock().unwrap() = None;
    }

    /// The body of each request with this name.
    pub(super) fn bodies(&self, request: &str) -> Vec<Value> {
        let requests = self.requests.lock().unwrap();

        requests
            .iter()
            .filter(|(name, _)| name == request)
            .map(|(_, body)| body.clone())
            .collect()
    }

    pub(super) fn client(&self) -> kube::Client {
        let proxy = self.clone();

        kube::Client::new(
            tower::service_fn(move |request| proxy.clone().answer(request)),
            "default",
        )
    }

    async fn answer(self, request: Request<Body>) -> Result<Response<Body>, kube::Error> {
        let (parts, body) = request.into_parts();
        let body = body.collect_bytes().await?.to_vec();

        let path = parts
            .uri
            .path()
            .rsplit("/v1/")
            .next()
            .unwrap()
            .trim_start_matches("namespaces/a/");

        let name = format!("{} {path}", parts.method);

        self.requests
            .lock()
            .unwrap()
            .push((name.clone(), serde_json::from_slice(&body).unwrap_or_default()));

        let fault = self
            .fault
            .lock()
            .unwrap()
            .filter(|(request, _)| *request == name)
            .map(|(_, fault)| fault);

        // The API in memory has no transactions.
        let api = match fault.or((path == "transactions").then_some(Fault::Refused)) {
            Some(Fault::Refused) => {
                let status =
                    json!({ "kind": "Status", "status": "Failure", "code": 403, "reason": "Forbidden" });

                return Ok(Response::builder()
                    .status(403)
                    .body(Body::from(status.to_string().into_bytes()))
                    .unwrap());
            }
            Some(Fault::Stuck) => std::future::pending().await,
            Some(Fault::Late) => {
                crate::tests::pass(10).await;
                &self.api
            }
            Some(Fault::Empty) => &self.empty,
            None => &self.api,
        };

        api.client()
            .send(Request::from_parts(parts, Body::from(body)))
            .await
    }
}
