//! Counts the requests that the clients in this process send, for each component (`rest_client_*`).
//!
//! Upstream: `k8s.io/component-base/metrics/prometheus/restclient`.

use http::{Method, StatusCode};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;
use values::metrics::{Histogram, Scrape, new_histogram};

use parking_lot::Mutex;

/// Upper bounds of the durations in seconds, as in upstream.
const SECONDS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

const METHODS: [Method; 5] = [
    Method::GET,
    Method::POST,
    Method::PUT,
    Method::PATCH,
    Method::DELETE,
];

/// Status codes that are counted separately. Others are counted by their class, such as `5xx`.
const CODES: [u16; 20] = [
    200, 201, 202, 400, 401, 403, 404, 405, 406, 409, 410, 413, 415, 422, 429, 500, 501, 502, 503, 504,
];

const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
/// Clients in this process have no address.
const HOST: &str = "localhost";

/// The clients by the names of their components. The names come from the code, so their number is bounded.
#[derive(Default)]
pub(crate) struct ClientMetrics(Mutex<BTreeMap<String, Arc<ComponentRequests>>>);

/// What the clients of one component have sent.
pub(crate) struct ComponentRequests {
    by_method: [MethodMetrics; METHODS.len()],
}

struct MethodMetrics {
    codes: [AtomicU64; CODES.len() + CLASSES.len()],
    durations: Histogram,
}

impl ClientMetrics {
    /// The counters of a component.
    pub(crate) fn of(&self, component: &str) -> Arc<ComponentRequests> {
        let mut clients = self.0.lock();

        if let Some(counts) = clients.get(component) {
            return counts.clone();
        }

        let method = || MethodMetrics {
            codes: std::array::from_fn(|_| AtomicU64::new(0)),
            durations: new_histogram(&SECONDS),
        };

        let counts = Arc::new(ComponentRequests {
            by_method: std::array::from_fn(|_| method()),
        });

        clients.insert(component.to_owned(), counts.clone());
        counts
    }
}

impl ComponentRequests {
    fn count(&self, method: usize, status: StatusCode, began: Instant) {
        let Some(counts) = self.by_method.get(method) else {
            return;
        };

        let known = CODES.iter().position(|code| *code == status.as_u16());
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES.len()) - 1;
        counts.codes[known.unwrap_or(CODES.len() + class)].fetch_add(1, Ordering::Relaxed);
        counts.durations.observe(began.elapsed().as_secs_f64());
    }

    pub(crate) fn write(&self, out: &mut Scrape) {
        let codes = CODES.iter().map(u16::to_string).chain(CLASSES.map(str::to_owned));
        let codes: Vec<String> = codes.collect();
        let family = out.counters(
            "rest_client_requests_total",
            "Number of requests to the API server.",
        );

        for (method, counts) in METHODS.iter().zip(&self.by_method) {
            for (code, count) in codes.iter().zip(&counts.codes) {
                let count = count.load(Ordering::Relaxed);

                if count > 0 {
                    family.add(
                        &[("code", code), ("host", HOST), ("method", method.as_str())],
                        count,
                    );
                }
            }
        }

        let help = "Time until the API server answered.";
        let family = out.histograms("rest_client_request_duration_seconds", help);

        for (method, counts) in METHODS.iter().zip(&self.by_method) {
            family.add_histogram(&[("host", HOST), ("verb", method.as_str())], &counts.durations);
        }
    }
}

/// A request in progress that is counted when it is answered.
pub struct CountedRequest<F> {
    answer: F,
    counts: Arc<ComponentRequests>,
    /// Index in [`METHODS`].
    method: usize,
    began: Instant,
}

impl<F> CountedRequest<F> {
    pub(crate) fn new(answer: F, counts: Arc<ComponentRequests>, method: &Method) -> Self {
        let method = METHODS
            .iter()
            .position(|known| known == method)
            .unwrap_or(METHODS.len());

        Self {
            answer,
            counts,
            method,
            began: Instant::now(),
        }
    }
}

impl<F, B, E> Future for CountedRequest<F>
where
    F: Future<Output = Result<http::Response<B>, E>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = std::task::ready!(Pin::new(&mut self.answer).poll(context));

        if let Ok(answer) = &answer {
            self.counts.count(self.method, answer.status(), self.began);
        }

        Poll::Ready(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_method_and_code() {
        let clients = ClientMetrics::default();
        let counts = clients.of("kube-scheduler");

        for code in [200, 200, 409, 418] {
            let status = StatusCode::from_u16(code).expect("a code");
            clients.of("kube-scheduler").count(1, status, Instant::now());
        }

        let mut out = Scrape::default();
        counts.write(&mut out);
        let text = out.into_string();

        for (code, count) in [("200", 2), ("409", 1), ("4xx", 1)] {
            let line = format!(
                "rest_client_requests_total{{code=\"{code}\",host=\"localhost\",method=\"POST\"}} {count}\n"
            );

            assert!(text.contains(&line), "{line} in {text}");
        }

        assert!(
            text.contains("duration_seconds_count{host=\"localhost\",verb=\"POST\"} 4\n"),
            "{text}"
        );
    }
}
