//! Serves the health and metrics endpoints on the ports that kube-proxy uses, and the health check node ports of Services.
//!
//! Upstream: `pkg/proxy/healthcheck`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use json_tree::{Value, json};
use listener::{ConnectionTracker, TrackedStream};
use tokio_util::task::AbortOnDropHandle;
use values::http_date::dated;
use values::metrics::MetricsPage;

use crate::listen;
use crate::metrics::ProxyMetrics;
use crate::mode::ProxyMode;
use crate::model::{OpenRanges, ServiceId};

/// The port of `/healthz` and `/livez`, at all addresses.
pub const HEALTH_PORT: u16 = 10_256;
/// The port of `/metrics` and `/proxyMode`, for this host only.
const METRICS_PORT: u16 = 10_249;
const CONNECTIONS_MAX: usize = 128;
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(5);
const HEAD_BYTES_MAX: usize = 32 << 10;

/// Returns the page with a path.
type PageLookup = Arc<dyn Fn(&str) -> Response<String> + Send + Sync>;

/// The open ports. They are closed when this is dropped.
pub struct HealthServers {
    /// Where the ports of Services answer.
    node_ports: OpenRanges,
    metrics: ProxyMetrics,
    is_leaving: Arc<AtomicBool>,
    services: BTreeMap<ServiceId, HealthCheckServer>,
    _own: [AbortOnDropHandle<()>; 2],
}

struct HealthCheckServer {
    port: u16,
    backends: Arc<AtomicUsize>,
    _serving: AbortOnDropHandle<()>,
}

impl HealthServers {
    /// Opens the ports of the proxy itself.
    pub fn serve(mode: ProxyMode, node_ports: OpenRanges, metrics: ProxyMetrics) -> Self {
        let is_leaving = Arc::new(AtomicBool::new(false));
        let leaving = is_leaving.clone();
        let synced = metrics.clone();
        let counted = metrics.clone();
        let health = move |path: &str| proxy_health(&synced, leaving.load(Relaxed), path);

        let own = move |path: &str| match path {
            "/metrics" => {
                let mut page = MetricsPage::default();
                counted.write(&mut page);
                text(StatusCode::OK, page.into_string())
            }
            "/proxyMode" => text(StatusCode::OK, mode.to_string()),
            "/healthz" => text(StatusCode::OK, "ok".to_owned()),
            _ => text(
                StatusCode::NOT_FOUND,
                "this port has /metrics, /proxyMode and /healthz\n".to_owned(),
            ),
        };

        let own = [
            serve(HEALTH_PORT, Some(OpenRanges::default()), Arc::new(health)),
            serve(METRICS_PORT, None, Arc::new(own)),
        ];

        Self {
            node_ports,
            metrics,
            is_leaving,
            services: BTreeMap::new(),
            _own: own,
        }
    }

    pub fn set_leaving(&self, is_leaving: bool) {
        self.is_leaving.store(is_leaving, Relaxed);
    }

    /// Sets the health check node port of a Service, and the number of its ready backends on this node.
    pub fn set(&mut self, id: &ServiceId, port: Option<u16>, count: usize) {
        let Some(port) = port else {
            return drop(self.services.remove(id));
        };

        if let Some(checked) = self.services.get(id).filter(|checked| checked.port == port) {
            return checked.backends.store(count, Relaxed);
        }

        let backends = Arc::new(AtomicUsize::new(count));
        let current = backends.clone();
        let metrics = self.metrics.clone();
        let service = json!({"namespace": id.namespace, "name": id.name});

        let page = move |_: &str| {
            let count = current.load(Relaxed);
            let (is_healthy, _) = metrics.last_sync();

            let body =
                json!({"service": service, "localEndpoints": count, "serviceProxyHealthy": is_healthy});

            let mut response = verdict(is_healthy && count > 0, &body);

            response
                .headers_mut()
                .insert("x-load-balancing-endpoint-weight", count.into());

            response
        };

        self.services.insert(
            id.clone(),
            HealthCheckServer {
                port,
                backends,
                _serving: serve(port, Some(self.node_ports.clone()), Arc::new(page)),
            },
        );
    }
}

fn proxy_health(metrics: &ProxyMetrics, is_leaving: bool, path: &str) -> Response<String> {
    let (is_healthy, at) = metrics.last_sync();
    let at = Timestamp::from_second(at.cast_signed()).unwrap_or_default();
    let is_eligible = !is_leaving;
    let body = json!({"lastUpdated": at, "currentTime": Timestamp::now(), "healthy": is_healthy, "nodeEligible": is_eligible});

    match path {
        "/healthz" => verdict(is_healthy && is_eligible, &body),
        "/livez" => verdict(is_healthy, &body),
        _ => text(
            StatusCode::NOT_FOUND,
            "this port has /healthz and /livez\n".to_owned(),
        ),
    }
}

fn text(status: StatusCode, body: String) -> Response<String> {
    let response = Response::builder()
        .status(status)
        .header(CONTENT_TYPE, "text/plain; version=0.0.4");

    response.body(body).expect("a valid header")
}

fn verdict(is_healthy: bool, body: &Value) -> Response<String> {
    let mut response = text(
        if is_healthy {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        },
        body.to_string(),
    );

    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));

    response
}

/// Uses hyper directly, because `axum::serve` limits neither the number of connections nor their duration.
/// Without `public`, the port is for this host only.
fn serve(port: u16, public: Option<OpenRanges>, pages: PageLookup) -> AbortOnDropHandle<()> {
    let start = move || accept(port, public.clone(), pages.clone());

    AbortOnDropHandle::new(tasks::spawn(controller_runtime::panics::retrying(
        "health-checks",
        start,
    )))
}

async fn accept(port: u16, public: Option<OpenRanges>, pages: PageLookup) {
    let listener = listen::on(port, public.is_some(), "health checks").await;
    let ranges = public.unwrap_or_default();
    let connections = ConnectionTracker::public("health checks", CONNECTIONS_MAX);

    loop {
        let (stream, from) = listen::accept_within(&listener, &ranges).await;
        let pages = pages.clone();

        let Some(connection) = connections.admit(from.ip()) else {
            continue;
        };

        let socket = TrackedStream::new(stream, &connection);

        let answer = move |request: Request<_>| {
            std::future::ready(Ok::<_, Infallible>(dated(
                pages(request.uri().path()),
                Timestamp::now(),
            )))
        };

        let serving = http1::Builder::new()
            .keep_alive(false)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(socket), hyper::service::service_fn(answer));

        // An error ends only this connection.
        tasks::spawn(tokio::time::timeout(CONNECTION_TIME_MAX, serving));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_being_removed_fails_healthz_and_passes_livez() {
        let metrics = ProxyMetrics::default();
        metrics.synced(Duration::ZERO, 0);

        assert_eq!(proxy_health(&metrics, false, "/healthz").status(), StatusCode::OK);

        assert_eq!(
            proxy_health(&metrics, true, "/healthz").status(),
            StatusCode::SERVICE_UNAVAILABLE
        );

        assert_eq!(proxy_health(&metrics, true, "/livez").status(), StatusCode::OK);
    }
}
