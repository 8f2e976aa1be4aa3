//! Traces of single requests, sent to a collector of OpenTelemetry as JSON over HTTP. A client asks for one with the header
//! `traceparent` of W3C Trace Context; other requests cost nothing.
//!
//! Upstream: `k8s.io/component-base/tracing`.

use crate::remote::{HttpsClient, url};
use bytes::Bytes;
use http::{HeaderMap, StatusCode, Uri};
use json_tree::json;
use raft_store::Env;
use schema::Tree;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Number of traces that are being sent. Further ones are dropped.
const SENDING_MAX: usize = 16;
const SEND_MAX: Duration = Duration::from_secs(5);
/// Number of steps of one trace. A write that is tried again repeats them.
const SPANS_MAX: usize = 256;
/// The kinds of span, and the status of a failed one.
const INTERNAL: u8 = 1;
const SERVER: u8 = 2;
const ERROR: u8 = 2;

const EXPECTED_URL: &str =
    "expected the URL of a collector for OTLP over HTTP, such as http://localhost:4318";

/// The receiver of traces.
#[derive(Clone)]
pub struct TraceCollector {
    url: Uri,
    https: HttpsClient,
    sending: Arc<Semaphore>,
}

/// The steps of one request.
pub(crate) struct RequestTrace {
    id: String,
    /// The span of the client, and that of this request.
    parent: String,
    own: String,
    began: Duration,
    env: Env,
    spans: Mutex<Vec<Tree>>,
}

/// A step, which ends when this is dropped.
pub(crate) struct TraceSpan {
    trace: Arc<RequestTrace>,
    name: &'static str,
    began: Duration,
}

impl std::fmt::Debug for TraceCollector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&url::without_login(&self.url.to_string()))
    }
}

impl std::str::FromStr for TraceCollector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let base = text.trim_end_matches('/').trim_end_matches("/v1/traces");

        let url = match format!("{base}/v1/traces").parse::<Uri>() {
            Ok(url) if is_http_url(&url) => url,
            _ => return Err(EXPECTED_URL.to_owned()),
        };

        let https = if url.scheme_str() == Some("https") {
            HttpsClient::new("", None)
        } else {
            HttpsClient::plain()
        };

        Ok(Self {
            url,
            https: https.map_err(|error| error.to_string())?,
            sending: Arc::new(Semaphore::new(SENDING_MAX)),
        })
    }
}

fn is_http_url(url: &Uri) -> bool {
    let has_host = url.host().is_some_and(|host| !host.is_empty());
    has_host && matches!(url.scheme_str(), Some("http" | "https"))
}

impl TraceCollector {
    /// Ends a trace and sends it in the background.
    pub(crate) fn send(
        &self,
        trace: &RequestTrace,
        name: &str,
        code: u16,
        attributes: &[(&str, &str)],
        host: &str,
    ) {
        let Ok(permit) = self.sending.clone().try_acquire_owned() else {
            return;
        };

        let mut whole = trace.described(name, trace.began, &trace.own, &trace.parent);

        let code_attribute =
            json!({"key": "http.response.status_code", "value": {"intValue": code.to_string()}});

        whole["kind"] = json!(SERVER);
        whole["attributes"] = attributes.iter().map(attribute).chain([code_attribute]).collect();

        if code >= 500 {
            whole["status"] = json!({"code": ERROR});
        }

        let mut spans = std::mem::take(&mut *trace.spans.lock().expect("no panic while the lock is held"));
        spans.insert(0, whole);

        let resource = [("service.name", "kube-apiserver"), ("host.name", host)]
            .iter()
            .map(attribute)
            .collect::<Tree>();

        let scope = json!({"scope": {"name": "kontiki"}, "spans": spans});
        let body = json!({"resourceSpans": [{"resource": {"attributes": resource}, "scopeSpans": [scope]}]});
        let collector = self.clone();

        tasks::spawn(async move {
            match tokio::time::timeout(SEND_MAX, collector.post(body.to_string().into())).await {
                Ok(Ok(code)) if code.is_success() => {}
                result => tracing::warn!(url = ?collector, ?result, "failed to send a trace"),
            }

            drop(permit);
        });
    }

    async fn post(&self, body: Bytes) -> Result<StatusCode, Box<dyn std::error::Error + Send + Sync>> {
        let response = self.https.post(&self.url.to_string(), body, SEND_MAX).await?;
        Ok(response.status)
    }
}

fn attribute((key, value): &(&str, &str)) -> Tree {
    json!({"key": key, "value": {"stringValue": value}})
}

impl RequestTrace {
    /// Begins a trace if the headers ask for one.
    pub(crate) fn of(headers: &HeaderMap, env: &Env) -> Option<Arc<Self>> {
        let (id, parent) = sampled(headers.get("traceparent")?.to_str().ok()?)?;
        let own = span_id(env);
        let began = env.clock.now();

        Some(Arc::new(Self {
            id: id.into(),
            parent: parent.into(),
            own,
            began,
            env: env.clone(),
            spans: Mutex::default(),
        }))
    }

    pub(crate) fn span(self: &Arc<Self>, name: &'static str) -> TraceSpan {
        TraceSpan {
            trace: self.clone(),
            name,
            began: self.env.clock.now(),
        }
    }

    fn described(&self, name: &str, began: Duration, id: &str, parent: &str) -> Tree {
        let began = began.as_nanos().to_string();
        let ended = self.env.clock.now().as_nanos().to_string();

        json!({
            "traceId": self.id, "spanId": id, "parentSpanId": parent, "name": name, "kind": INTERNAL,
            "startTimeUnixNano": began, "endTimeUnixNano": ended,
        })
    }
}

impl Drop for TraceSpan {
    fn drop(&mut self) {
        let trace = &self.trace;
        let mut spans = trace.spans.lock().expect("no panic while the lock is held");

        if spans.len() < SPANS_MAX {
            spans.push(trace.described(self.name, self.began, &span_id(&trace.env), &trace.own));
        }
    }
}

fn span_id(env: &Env) -> String {
    format!("{:016x}", env.random.next().max(1))
}

/// The ids of the trace and of the client's span, if the header is valid and has the flag `sampled`.
fn sampled(header: &str) -> Option<(&str, &str)> {
    let is_id = |id: &str, digits| {
        id.len() == digits
            && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            && id.contains(|digit| digit != '0')
    };

    let ["00", id, parent, flags] = header.split('-').collect::<Vec<_>>()[..] else {
        return None;
    };

    if !is_id(id, 32) || !is_id(parent, 16) {
        return None;
    }

    let flags = u8::from_str_radix(flags, 16).ok()?;
    let is_sampled = flags & 1 == 1;

    if !is_sampled {
        return None;
    }

    Some((id, parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_header_with_the_flag_asks_for_a_trace() {
        let id = "ab".repeat(16);
        let parent = "0c".repeat(8);
        let zero = "0".repeat(16);
        assert_eq!(sampled(&format!("00-{id}-{parent}-01")), Some((&*id, &*parent)));

        for other in [
            format!("00-{id}-{parent}-00"),
            format!("00-{id}-{zero}-01"),
            format!("00-{parent}-{parent}-01"),
            id,
        ] {
            assert_eq!(sampled(&other), None, "{other}");
        }
    }
}
