//! An autoscaler with the preview of 1.37, whose metric comes from an aggregated API server of the test.

use std::convert::Infallible;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Result;
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tests::server::succeed;
use tests::wait::until;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::session::{CORE, Session};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const SCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
const GROUP_VERSION: &str = "external.metrics.k8s.io/v1beta1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workload_is_scaled_to_zero_and_back() -> Result<()> {
    let mut dev = Session::start(&[
        "--nodes=1",
        "--horizontal-pod-autoscaler-sync-period=1s",
        "--horizontal-pod-autoscaler-downscale-stabilization=0s",
    ])
    .await?;

    let queued = Arc::new(AtomicU32::new(20));
    register(&mut dev, serve(queued.clone()).await?).await?;
    create_workload(&mut dev).await?;
    let deployment = format!("{DEPLOYMENTS}/worker");
    let scaler = format!("{SCALERS}/worker");
    dev.shows(&deployment, "/status/readyReplicas", 2).await?;

    queued.store(0, Ordering::Relaxed);
    dev.shows(&format!("{CORE}/pods"), "/items", json!([])).await?;
    let idle = dev.shows(&scaler, "/status/currentReplicas", Value::Null).await?;
    assert_eq!(condition(&idle, "ScaledToZero")["status"], "True", "{idle}");

    queued.store(30, Ordering::Relaxed);
    dev.shows(&deployment, "/status/readyReplicas", 3).await?;
    let busy = dev.shows(&scaler, "/status/currentReplicas", 3).await?;
    assert_eq!(condition(&busy, "ScaledToZero")["status"], "False", "{busy}");

    // A workload that a user has stopped stays stopped.
    dev.patch(&deployment, json!({"spec": {"replicas": 0}})).await?;
    let stopped = dev.shows(&scaler, "/status/desiredReplicas", 0).await?;
    assert_eq!(condition(&stopped, "ScalingActive")["reason"], "ScalingDisabled");
    assert_eq!(dev.get(&deployment).await?["spec"]["replicas"], 0);

    counts_generations(&mut dev).await
}

/// Only changes of the spec count, also those that version 1 has in annotations.
async fn counts_generations(dev: &mut Session) -> Result<()> {
    let scaler = format!("{SCALERS}/worker");
    let in_v1 = scaler.replace("/v2/", "/v1/");

    dev.patch(&in_v1, json!({"metadata": {"labels": {"team": "a"}}}))
        .await?;
    let labelled = dev.get(&scaler).await?;
    assert_eq!(labelled["metadata"]["generation"], 1);
    assert_eq!(labelled["status"]["observedGeneration"], 1);
    assert_eq!(condition(&labelled, "ScaledToZero")["observedGeneration"], 1);

    dev.patch(&scaler, json!({"spec": {"maxReplicas": 8}})).await?;
    let policy = json!({"Type": "Pods", "Value": 1, "PeriodSeconds": 1});
    let behavior = json!({"ScaleDown": {"Policies": [policy]}}).to_string();
    let annotations = json!({"autoscaling.alpha.kubernetes.io/behavior": behavior});
    dev.patch(&in_v1, json!({"metadata": {"annotations": annotations}}))
        .await?;

    let changed = dev.shows(&scaler, "/status/observedGeneration", 3).await?;
    assert_eq!(changed["metadata"]["generation"], 3);
    assert_eq!(condition(&changed, "AbleToScale")["observedGeneration"], 3);

    Ok(())
}

/// Turns the preview on, and creates a Deployment whose autoscaler wants a pod for each 10 of the metric.
async fn create_workload(dev: &mut Session) -> Result<()> {
    let labels = json!({"app": "worker"});
    let template =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a:1"}]}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    dev.post(DEPLOYMENTS, json!({"metadata": {"name": "worker"}, "spec": spec}))
        .await?;

    let metric =
        json!({"metric": {"name": "queued"}, "target": {"type": "AverageValue", "averageValue": "10"}});

    let scaler = json!({"metadata": {"name": "worker"}, "spec": {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "worker"},
        "minReplicas": 0, "maxReplicas": 9, "metrics": [{"type": "External", "external": metric}],
    }});

    assert_eq!(dev.code(Method::POST, SCALERS, &scaler).await?, 422);
    let (code, said) = dev.kontiki("config set preview=1.37")?;
    assert_eq!(code, 0, "{said}");

    until("the autoscaler is accepted", async || {
        Ok(dev.code(Method::POST, SCALERS, &scaler).await? == 201)
    })
    .await
}

fn condition<'a>(scaler: &'a Value, kind: &str) -> &'a Value {
    let mut all = scaler["status"]["conditions"].as_array().into_iter().flatten();

    all.find(|condition| condition["type"] == kind)
        .unwrap_or(&Value::Null)
}

/// Makes the server on this port of the loopback address the API of external metrics.
async fn register(dev: &mut Session, port: u16) -> Result<()> {
    let spec = json!({"type": "ExternalName", "externalName": "127.0.0.1"});
    dev.post(
        &format!("{CORE}/services"),
        json!({"metadata": {"name": "adapter"}, "spec": spec}),
    )
    .await?;

    let spec = json!({
        "group": "external.metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
        "service": {"namespace": "default", "name": "adapter", "port": port}, "insecureSkipTLSVerify": true,
    });

    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    let name = "v1beta1.external.metrics.k8s.io";
    dev.post(services, json!({"metadata": {"name": name}, "spec": spec}))
        .await?;
    dev.shows(
        &format!("{services}/{name}"),
        "/status/conditions/0/status",
        "True",
    )
    .await?;

    Ok(())
}

/// Serves the metric `queued` until the test ends, and returns the port.
async fn serve(queued: Arc<AtomicU32>) -> Result<u16> {
    let acceptor = acceptor(tempfile::tempdir()?.path())?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();

    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let accepting = acceptor.accept(tcp);
            let queued = queued.clone();

            tokio::spawn(async move {
                let Ok(tls) = accepting.await else {
                    return;
                };

                let service = hyper::service::service_fn(move |request| {
                    answer(request, queued.load(Ordering::Relaxed))
                });

                // The client decides how long the connection is open.
                let _ = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(tls), service)
                    .await;
            });
        }
    });

    Ok(port)
}

fn acceptor(folder: &Path) -> Result<TlsAcceptor> {
    let words = "req -x509 -newkey ed25519 -nodes -subj /CN=adapter -keyout key -out certificate";
    succeed(Command::new("openssl").args(words.split(' ')).current_dir(folder))?;

    let certificate = CertificateDer::from_pem_file(folder.join("certificate"))?;
    let key = PrivateKeyDer::from_pem_file(folder.join("key"))?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;

    Ok(TlsAcceptor::from(Arc::new(config)))
}

async fn answer(request: Request<Incoming>, queued: u32) -> Result<Response<Full<Bytes>>, Infallible> {
    let path = request
        .uri()
        .path()
        .strip_prefix(&format!("/apis/{GROUP_VERSION}"));

    let (code, body) = match path {
        Some("") => (
            200,
            json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": GROUP_VERSION, "resources": []}),
        ),
        Some("/namespaces/default/queued") => {
            let item = json!({"metricName": "queued", "timestamp": "2026-01-01T00:00:00Z", "value": queued.to_string()});

            (
                200,
                json!({"kind": "ExternalMetricValueList", "apiVersion": GROUP_VERSION, "metadata": {}, "items": [item]}),
            )
        }
        _ => (404, json!({})),
    };

    let response = Response::builder()
        .status(code)
        .header("content-type", "application/json")
        .body(Full::new(Bytes::from(body.to_string())));

    Ok(response.expect("a valid response"))
}
