//! Runs a probe or a lifecycle hook once.
//!
//! Upstream: `pkg/probe/exec`, `pkg/probe/grpc`, `pkg/probe/tcp`, `pkg/kubelet/lifecycle`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Probe, TCPSocketAction};
use prost::Message;
use proto::health::{HealthCheckRequest, HealthCheckResponse};
use tasks::retry;
use tonic::transport::Endpoint;

use super::http::{self, HttpError, HttpRequest, RequestPurpose};
use crate::container::expand::expand_words;
use crate::grpc;
use crate::model::probe::ProbeResult;
use crate::runtime::ContainerRuntime;

/// The container that is probed.
#[derive(Clone)]
pub struct ProbedContainer {
    pub runtime: Arc<dyn ContainerRuntime>,
    /// The runtime's id of the container.
    pub id: String,
    pub container: Container,
    /// The pod's address, or the node's for a pod in the node's network.
    pub pod_ip: String,
}

/// Number of attempts if the probe cannot run; upstream's value.
const ATTEMPTS: u32 = 3;
/// Pause between two connections to a gRPC server that does not accept any yet.
const RECONNECT: Duration = Duration::from_secs(1);
/// Bytes of a failed command's output that are reported.
const OUTPUT_MAX: usize = 10 * 1024;

impl ProbedContainer {
    /// Runs a probe. Repeats it at once if it could not run.
    pub async fn probe(&self, probe: &Probe) -> ProbeResult {
        let mut attempt = 1;

        loop {
            match self.probe_once(probe).await {
                ProbeResult::Unknown(_) | ProbeResult::Interrupted(_) if attempt < ATTEMPTS => attempt += 1,
                answer => return answer,
            }
        }
    }

    /// Runs a probe within its timeout.
    async fn probe_once(&self, probe: &Probe) -> ProbeResult {
        let seconds = u64::try_from(probe.timeout_seconds.unwrap_or(1))
            .unwrap_or(1)
            .max(1);

        let timeout = Duration::from_secs(seconds);

        if let Some(exec) = &probe.exec {
            // Only variables whose values are in the specification, as upstream.
            let variables = self.container.env.iter().flatten();

            let values: HashMap<&str, _> = variables
                .map(|variable| (&*variable.name, &variable.value))
                .collect();

            let lookup = |name: &str| values.get(name).map(|value| (*value).clone().unwrap_or_default());

            return match expand_words(exec.command.as_deref(), lookup) {
                Ok(command) => self.exec(command, timeout).await,
                Err(error) => ProbeResult::Unknown(error),
            };
        }

        if let Some(action) = &probe.http_get {
            return match HttpRequest::new(action, &self.container, &self.pod_ip, RequestPurpose::Probe) {
                Ok(target) => http_get(&target, timeout).await,
                Err(error) => ProbeResult::Unknown(error),
            };
        }

        if let Some(action) = &probe.tcp_socket {
            return self.tcp(action, timeout).await;
        }

        if let Some(action) = &probe.grpc {
            let service = action.service.clone().unwrap_or_default();

            return match u16::try_from(action.port) {
                Ok(port) => grpc(&self.pod_ip, port, service, timeout).await,
                Err(_) => ProbeResult::Unknown(format!("invalid port number: {}", action.port)),
            };
        }

        ProbeResult::Unknown(format!("missing probe handler for {}", self.container.name))
    }

    async fn exec(&self, command: Vec<String>, timeout: Duration) -> ProbeResult {
        let shown = command.join(" ");

        match self.runtime.exec(self.id.clone(), command, timeout).await {
            Ok(output) if output.exit_code == 0 => ProbeResult::Success,
            Ok(output) => {
                let mut all = output.stdout;
                all.extend(output.stderr);
                all.truncate(OUTPUT_MAX);
                ProbeResult::Failure(String::from_utf8_lossy(&all).into_owned())
            }
            Err(error) if error.code == tonic::Code::DeadlineExceeded => ProbeResult::Failure(format!(
                "command timed out: {shown:?} timed out after {}s",
                timeout.as_secs()
            )),
            Err(error) => ProbeResult::Unknown(error.to_string()),
        }
    }

    async fn tcp(&self, action: &TCPSocketAction, timeout: Duration) -> ProbeResult {
        let port = match super::port(&action.port, &self.container) {
            Ok(port) => port,
            Err(error) => return ProbeResult::Unknown(error),
        };

        let host = action
            .host
            .clone()
            .filter(|host| !host.is_empty())
            .unwrap_or_else(|| self.pod_ip.clone());

        let shown = if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };

        match tokio::time::timeout(timeout, dialer::connect((host, port))).await {
            Ok(Ok(_)) => ProbeResult::Success,
            Ok(Err(error)) => ProbeResult::Failure(format!("dial tcp {shown}: {}", http::dial_error(&error))),
            Err(_) => ProbeResult::Failure(format!("dial tcp {shown}: i/o timeout")),
        }
    }

    /// Runs a lifecycle hook. Returns a warning if it succeeded in another way than the specification says.
    pub async fn hook(
        &self,
        handler: &LifecycleHandler,
        timeout: Duration,
    ) -> Result<Option<String>, String> {
        if let Some(exec) = &handler.exec {
            let command = exec.command.clone().unwrap_or_default();
            let shown = command.join(" ");

            return match self.runtime.exec(self.id.clone(), command, timeout).await {
                Ok(output) if output.exit_code == 0 => Ok(None),
                Ok(output) => Err(format!("command '{shown}' exited with {}", output.exit_code)),
                Err(error) => Err(error.to_string()),
            };
        }

        if let Some(action) = &handler.http_get {
            let target = HttpRequest::new(action, &self.container, &self.pod_ip, RequestPurpose::Hook)?;
            return http_hook(target, timeout).await;
        }

        if let Some(sleep) = &handler.sleep {
            tokio::time::sleep(Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0))).await;
            return Ok(None);
        }

        Err("invalid handler".to_owned())
    }
}

/// Sends the request of a hook. Every response counts as success, whatever its status is. A server without TLS is accepted
/// for HTTPS as well, because upstream ignored the scheme of hooks in earlier versions.
async fn http_hook(target: HttpRequest, timeout: Duration) -> Result<Option<String>, String> {
    match http::get(&target, timeout).await {
        Ok(_) | Err(HttpError::Body(_)) => return Ok(None),
        Err(HttpError::Request(error)) => return Err(error),
        Err(HttpError::NoTls(_)) => {}
    }

    let headers = target
        .headers
        .into_iter()
        .filter(|(name, _)| !name.eq_ignore_ascii_case("authorization"));

    let plain = HttpRequest {
        https: false,
        headers: headers.collect(),
        ..target
    };

    match http::get(&plain, timeout).await {
        Ok(_) | Err(HttpError::Body(_)) => Ok(Some(format!(
            "request to HTTPS lifecycle hook {}:{} got HTTP response, retry with HTTP succeeded",
            plain.host, plain.port
        ))),
        Err(failure) => Err(failure.text()),
    }
}

async fn http_get(target: &HttpRequest, timeout: Duration) -> ProbeResult {
    match http::get(target, timeout).await {
        Ok(answer) if (200..300).contains(&answer.status) => ProbeResult::Success,
        Ok(answer) if (300..400).contains(&answer.status) => ProbeResult::Warning(format!(
            "Probe terminated redirects, Response body: {}",
            answer.body
        )),
        Ok(answer) => ProbeResult::Failure(format!("HTTP probe failed with statuscode: {}", answer.status)),
        Err(HttpError::Body(error)) => ProbeResult::Interrupted(error),
        Err(failure) => ProbeResult::Failure(failure.text()),
    }
}

/// Calls `grpc.health.v1.Health/Check`. Connects repeatedly until the timeout.
async fn grpc(host: &str, port: u16, service: String, timeout: Duration) -> ProbeResult {
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };

    let address = format!("{host}:{port}");

    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .and_then(|endpoint| endpoint.user_agent(k8s::version::PROBE_USER_AGENT));

    let endpoint = match endpoint {
        Ok(endpoint) => endpoint,
        Err(error) => return ProbeResult::Failure(error.to_string()),
    };

    let deadline = tokio::time::Instant::now() + timeout;

    let connect = retry::until_ok(retry::every(RECONNECT), || endpoint.connect(), |_| {});

    let Ok(channel) = tokio::time::timeout_at(deadline, connect).await else {
        let text = format!("failed to connect service {address:?} within {timeout:?}");
        return ProbeResult::Failure(format!("timeout: {text}: context deadline exceeded"));
    };

    let request = HealthCheckRequest { service }.encode_to_vec();
    let call = grpc::unary(channel, "/grpc.health.v1.Health/Check", request, timeout);

    let answer = match tokio::time::timeout_at(deadline, call).await {
        Ok(answer) => answer.and_then(grpc::decode::<HealthCheckResponse>),
        Err(_) => Err(tonic::Status::deadline_exceeded("")),
    };

    match answer {
        Ok(answer) if answer.status == 1 => ProbeResult::Success,
        Ok(answer) => ProbeResult::Failure(format!(
            "service unhealthy (responded with {:?})",
            serving_status(answer.status)
        )),
        Err(status) => ProbeResult::Failure(grpc_error(&status, timeout)),
    }
}

fn serving_status(number: i32) -> String {
    match number {
        0 => "UNKNOWN".to_owned(),
        2 => "NOT_SERVING".to_owned(),
        3 => "SERVICE_UNKNOWN".to_owned(),
        other => other.to_string(),
    }
}

fn grpc_error(status: &tonic::Status, timeout: Duration) -> String {
    let message = status.message();

    match status.code() {
        tonic::Code::Unimplemented => format!(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {message}"
        ),
        tonic::Code::DeadlineExceeded => format!("timeout: health rpc did not complete within {timeout:?}"),
        code => format!("error: health rpc probe failed: rpc error: code = {code:?} desc = {message}"),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Bytes;
    use http_body_util::{BodyExt, Full};
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;

    /// A health service that knows `shop`, which does not serve, and the empty name, which does.
    async fn answer(
        request: hyper::Request<hyper::body::Incoming>,
    ) -> hyper::Response<impl hyper::body::Body<Data = Bytes, Error = Infallible> + Send + 'static> {
        let agent = request.headers()["user-agent"].to_str().expect("text").to_owned();
        assert!(agent.starts_with(k8s::version::PROBE_USER_AGENT), "{agent}");

        let message = request
            .into_body()
            .collect()
            .await
            .expect("a request")
            .to_bytes()
            .slice(5..);

        let service = HealthCheckRequest::decode(message).expect("a message").service;

        // The status OK, or NOT_FOUND.
        let (status, code) = match service.as_str() {
            "" => (1, "0"),
            "shop" => (2, "0"),
            _ => (0, "5"),
        };

        let message = HealthCheckResponse { status }.encode_to_vec();
        let length = u32::try_from(message.len()).expect("short").to_be_bytes();
        let body = [&[0][..], &length[..], &message[..]].concat();

        let trailers = async move {
            let mut trailers = hyper::HeaderMap::new();
            trailers.insert("grpc-status", code.parse().expect("a header"));
            Some(Ok(trailers))
        };

        let body = Full::new(Bytes::from(body)).with_trailers(trailers);

        hyper::Response::builder()
            .header("content-type", "application/grpc")
            .body(body)
            .expect("a response")
    }

    #[tokio::test]
    async fn the_health_of_a_grpc_service() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");

        let port = listener.local_addr().expect("an address").port();

        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = service_fn(|request| async { Ok::<_, Infallible>(answer(request).await) });
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
            }
        });

        let ask =
            async |service: &str| grpc("127.0.0.1", port, service.to_owned(), Duration::from_secs(20)).await;

        assert_eq!(ask("").await, ProbeResult::Success);
        let unhealthy = "service unhealthy (responded with \"NOT_SERVING\")";
        assert_eq!(ask("shop").await, ProbeResult::Failure(unhealthy.into()));
        let unknown = "error: health rpc probe failed: rpc error: code = NotFound desc = ";
        assert_eq!(ask("nope").await, ProbeResult::Failure(unknown.into()));
        server.abort();
    }

    #[tokio::test]
    async fn commands_and_connections() {
        let runtime = Arc::new(crate::runtime::fake::FakeRuntime::default());

        let id = runtime
            .create_container(String::new(), Default::default(), Default::default())
            .await
            .expect("created");

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");

        let ports = [
            json_tree::json!({"name": "web", "containerPort": listener.local_addr().expect("bound").port()}),
        ];

        let container = json_tree::json!({"name": "c", "env": [{"name": "A", "value": "b"}], "ports": ports});
        let container = json_tree::from_value(container).expect("a container");

        let subject = ProbedContainer {
            runtime: runtime.clone(),
            id,
            container,
            pod_ip: "127.0.0.1".into(),
        };

        let ask = async |text: &str| subject.probe(&serde_json::from_str(text).expect("a probe")).await;
        runtime.take_calls();

        assert!(matches!(
            ask(r#"{"exec": {"command": ["broken"]}}"#).await,
            ProbeResult::Unknown(_)
        ));

        assert_eq!(runtime.take_calls().len(), 3);
        let timed_out = ProbeResult::Failure(r#"command timed out: "hang b" timed out after 1s"#.into());
        assert_eq!(ask(r#"{"exec": {"command": ["hang", "$(A)"]}}"#).await, timed_out);

        assert_eq!(
            ask(r#"{"tcpSocket": {"port": "web"}, "timeoutSeconds": 20}"#).await,
            ProbeResult::Success
        );
    }
}
