//! Serves the health and metrics endpoints on the ports that kube-proxy uses, and the health check node ports of Services.
//!
//! Upstream: `pkg/proxy/healthcheck`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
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
use values::metrics::Scrape;

use crate::description::{PATHS, ProxyDescription};
use crate::events::{PortPurpose, ProxyEvents};
use crate::listen;
use crate::metrics::{HealthPath, ProxyMetrics};
use crate::model::{OpenRanges, ServiceId};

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
    events: ProxyEvents,
    is_leaving: Arc<AtomicBool>,
    services: BTreeMap<ServiceId, HealthCheckServer>,
    _own: [AbortOnDropHandle<()>; 2],
}

struct HealthCheckServer {
    port: u16,
    backends: Arc<AtomicUsize>,
    _serving: AbortOnDropHandle<()>,
}

/// A port with its pages.
#[derive(Clone)]
struct PagePort {
    address: SocketAddr,
    /// The addresses of the host at which it answers.
    ranges: OpenRanges,
    purpose: PortPurpose,
    pages: PageLookup,
}

impl HealthServers {
    /// Opens the ports of the proxy itself.
    pub(crate) fn serve(proxy: ProxyDescription, metrics: ProxyMetrics, events: ProxyEvents) -> Self {
        let is_leaving = Arc::new(AtomicBool::new(false));
        let leaving = is_leaving.clone();
        let synced = metrics.clone();
        let counted = metrics.clone();
        let node_ports = proxy.node_ports.clone();

        let health_port = PagePort {
            address: proxy.settings.health_address,
            ranges: OpenRanges::default(),
            purpose: PortPurpose::Health,
            pages: Arc::new(move |path: &str| proxy_health(&synced, leaving.load(Relaxed), path)),
        };

        let metrics_port = PagePort {
            address: proxy.settings.metrics_address,
            ranges: OpenRanges::default(),
            purpose: PortPurpose::Metrics,
            pages: Arc::new(move |path: &str| proxy_page(&proxy, &counted, path)),
        };

        let own = [health_port, metrics_port].map(|port| serve(port, events.clone()));

        Self {
            node_ports,
            metrics,
            events,
            is_leaving,
            services: BTreeMap::new(),
            _own: own,
        }
    }

    pub fn set_leaving(&self, is_leaving: bool) {
        self.is_leaving.store(is_leaving, Relaxed);
    }

    /// Sets the health check node port of a Service, and the number of its ready backends on this node.
    pub fn set(&mut self, id: &ServiceId, uid: &str, port: Option<u16>, count: usize) {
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
            let is_healthy = metrics.is_healthy();

            let body =
                json!({"service": service, "localEndpoints": count, "serviceProxyHealthy": is_healthy});

            let mut response = verdict(is_healthy && count > 0, &body);

            response
                .headers_mut()
                .insert("x-load-balancing-endpoint-weight", count.into());

            response
        };

        let opened = PagePort {
            address: (Ipv4Addr::UNSPECIFIED, port).into(),
            ranges: self.node_ports.clone(),
            purpose: PortPurpose::Service(id.clone(), uid.to_owned()),
            pages: Arc::new(page),
        };

        self.services.insert(
            id.clone(),
            HealthCheckServer {
                port,
                backends,
                _serving: serve(opened, self.events.clone()),
            },
        );
    }
}

fn proxy_health(metrics: &ProxyMetrics, is_leaving: bool, path: &str) -> Response<String> {
    let is_healthy = metrics.is_healthy();
    let at = Timestamp::from_second(metrics.synced_at().cast_signed()).unwrap_or_default();
    let is_eligible = !is_leaving;
    let body = json!({"lastUpdated": at, "currentTime": Timestamp::now(), "healthy": is_healthy, "nodeEligible": is_eligible});

    let (path, has_passed) = match path {
        "/healthz" => (HealthPath::Healthz, is_healthy && is_eligible),
        "/livez" => (HealthPath::Livez, is_healthy),
        _ => {
            return text(
                StatusCode::NOT_FOUND,
                "this port has /healthz and /livez\n".to_owned(),
            );
        }
    };

    metrics.count_check(path, has_passed);
    verdict(has_passed, &body)
}

/// The pages of the metrics port.
fn proxy_page(proxy: &ProxyDescription, metrics: &ProxyMetrics, path: &str) -> Response<String> {
    match path {
        "/metrics" => {
            let mut page = Scrape::default();
            metrics.write(&mut page);
            text(StatusCode::OK, page.into_string())
        }
        "/proxyMode" => text(StatusCode::OK, proxy.mode.to_string()),
        "/healthz" => text(StatusCode::OK, "ok".to_owned()),
        "/configz" => verdict(true, &proxy.configuration()),
        "/flagz" => text(StatusCode::OK, proxy.flags()),
        "/statusz" => text(StatusCode::OK, proxy.status(Timestamp::now())),
        _ => text(StatusCode::NOT_FOUND, format!("this port has {PATHS}\n")),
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
fn serve(port: PagePort, events: ProxyEvents) -> AbortOnDropHandle<()> {
    let start = move || accept(port.clone(), events.clone());

    AbortOnDropHandle::new(tasks::spawn(controller_runtime::panics::retrying(
        "health-checks",
        start,
    )))
}

async fn accept(port: PagePort, events: ProxyEvents) {
    let report = |error: &std::io::Error| events.port_failed(&port.purpose, port.address, error);
    let listener = listen::at(port.address, "health checks and metrics", report).await;
    let connections = ConnectionTracker::public("health checks", CONNECTIONS_MAX);

    loop {
        let (stream, from) = listen::accept_within(&listener, &port.ranges).await;
        let pages = port.pages.clone();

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
