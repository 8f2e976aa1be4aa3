//! The requests whose instructions are counted, and their recorded counts.
//!
//! The rows with protobuf use HTTP/2, as client-go does. The others use HTTP/1.1.

use anyhow::{Result, bail};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::protobuf;
use crate::cases::custom;
use crate::cases::writes::{JSON, STRATEGIC};
use crate::client::{EncodedRequest, LoadConnection, LoadTarget};
use crate::objects::{NAMESPACE, collection};

#[derive(Clone, Copy)]
pub(super) enum MeasuredRequest {
    CreateConfigMap,
    GetConfigMap,
    RenewLease,
    CreatePod,
    PatchPodStatus,
    CreateDeployment,
    RenewLeaseProtobuf,
    CreatePodProtobuf,
    GetPodProtobuf,
    ApplyDeployment,
    CreateCustom,
    PatchCustomStatus,
}

/// The name of a row, its request, and the thousands of instructions that it takes in the `release` build for x86-64. A row
/// may use the objects of earlier ones.
pub(super) const ROWS: [(&str, MeasuredRequest, u32); 13] = [
    ("create_configmap", MeasuredRequest::CreateConfigMap, 206),
    ("get_configmap", MeasuredRequest::GetConfigMap, 58),
    ("renew_lease", MeasuredRequest::RenewLease, 222),
    ("create_pod", MeasuredRequest::CreatePod, 469),
    ("patch_pod_status", MeasuredRequest::PatchPodStatus, 494),
    ("create_deployment", MeasuredRequest::CreateDeployment, 851),
    ("renew_lease_protobuf", MeasuredRequest::RenewLeaseProtobuf, 277),
    ("create_pod_protobuf", MeasuredRequest::CreatePodProtobuf, 616),
    ("get_pod_protobuf", MeasuredRequest::GetPodProtobuf, 182),
    ("apply_deployment", MeasuredRequest::ApplyDeployment, 916),
    ("apply_unchanged", MeasuredRequest::ApplyDeployment, 369),
    ("create_custom", MeasuredRequest::CreateCustom, 286),
    ("patch_custom_status", MeasuredRequest::PatchCustomStatus, 271),
];

const CUSTOM: &str = "gadgets";
/// The first renewal of the leases, and its seconds since 1970.
const RENEWED: (&str, usize) = ("2026-01-01T00:00:00.000000Z", 1_767_225_600);

/// Sends the requests, one at a time.
pub(super) struct SerialClient {
    http1: LoadConnection,
    http2: LoadConnection,
    /// The last versions of a lease in JSON, and of another in protobuf.
    leases: (Value, Bytes),
    /// A pod in protobuf, with `generateName`.
    pod: Bytes,
}

impl SerialClient {
    /// Creates what the requests need.
    pub(super) async fn new(target: &LoadTarget) -> Result<Self> {
        let mut http1 = target.connect_http1().await?;
        let mut http2 = target.connect().await?;
        custom::served(&mut http2, CUSTOM).await?;

        let lease = |name: &str| {
            let spec = json!({"holderIdentity": "a", "leaseDurationSeconds": 40, "renewTime": RENEWED.0});

            post(
                &of_group("coordination.k8s.io", "leases"),
                &json!({"metadata": {"name": name}, "spec": spec}),
            )
        };

        let json = serde_json::from_slice(&answer(&mut http1, lease("json")).await?)?;
        let leases = (json, answer(&mut http2, in_protobuf(lease("protobuf"))).await?);
        let metadata = json!({"generateName": "web-", "labels": {"app": "web"}});

        let template =
            json!({"metadata": {"name": "web"}, "template": {"metadata": metadata, "spec": pod_spec()}});

        let template = post(&collection(NAMESPACE, "podtemplates"), &template);
        let pod = protobuf::pod_of(&answer(&mut http2, in_protobuf(template)).await?)?.into();

        Ok(Self {
            http1,
            http2,
            leases,
            pod,
        })
    }

    /// Sends the first request of a row as another user. It is slow, because valgrind translates its code, and a server moves
    /// the requests of a user with a slow one to other threads for a while.
    pub(super) async fn warm_up(&mut self, request: MeasuredRequest) -> Result<()> {
        self.impersonate(Some("warm-up"));
        self.send(request, 0).await?;
        self.impersonate(None);
        Ok(())
    }

    fn impersonate(&mut self, user: Option<&'static str>) {
        self.http1.impersonate(user);
        self.http2.impersonate(user);
    }

    /// Sends one request of a row.
    pub(super) async fn send(&mut self, request: MeasuredRequest, number: u32) -> Result<()> {
        let call = self.call(request, number)?;

        let connection = if call.accept == JSON {
            &mut self.http1
        } else {
            &mut self.http2
        };

        let body = answer(connection, call).await?;

        match request {
            MeasuredRequest::RenewLease => self.leases.0 = serde_json::from_slice(&body)?,
            MeasuredRequest::RenewLeaseProtobuf => self.leases.1 = body,
            _ => {}
        }

        Ok(())
    }

    fn call(&mut self, request: MeasuredRequest, number: u32) -> Result<EncodedRequest> {
        let maps = collection(NAMESPACE, "configmaps");
        let pods = collection(NAMESPACE, "pods");
        let leases = of_group("coordination.k8s.io", "leases");
        let deployments = of_group("apps", "deployments");
        let name = format!("a{number}");

        let patch = |path: String, media, body: Value| {
            EncodedRequest::with_body(Method::PATCH, path, media, body.to_string())
        };

        Ok(match request {
            MeasuredRequest::CreateConfigMap => post(
                &maps,
                &json!({"metadata": {"name": name}, "data": {"key": "x".repeat(1024)}}),
            ),
            MeasuredRequest::GetConfigMap => EncodedRequest::get(format!("{maps}/{name}")),
            MeasuredRequest::RenewLease => {
                self.leases.0["spec"]["renewTime"] = format!("2026-01-01T00:00:01.{number:06}Z").into();

                EncodedRequest::with_body(
                    Method::PUT,
                    format!("{leases}/json"),
                    JSON,
                    self.leases.0.to_string(),
                )
            }
            MeasuredRequest::CreatePod => post(
                &pods,
                &json!({"metadata": {"name": name, "labels": {"app": "web"}}, "spec": pod_spec()}),
            ),
            MeasuredRequest::PatchPodStatus => {
                patch(format!("{pods}/{name}/status"), STRATEGIC, pod_status())
            }
            MeasuredRequest::CreateDeployment => post(&deployments, &deployment(&name)),
            MeasuredRequest::RenewLeaseProtobuf => {
                let lease = protobuf::one_second_later(&self.leases.1, RENEWED.1 + usize::try_from(number)?)?;

                in_protobuf(EncodedRequest::with_body(
                    Method::PUT,
                    format!("{leases}/protobuf"),
                    protobuf::MEDIA_TYPE,
                    lease,
                ))
            }
            MeasuredRequest::CreatePodProtobuf => in_protobuf(EncodedRequest::with_body(
                Method::POST,
                pods,
                protobuf::MEDIA_TYPE,
                self.pod.clone(),
            )),
            MeasuredRequest::GetPodProtobuf => in_protobuf(EncodedRequest::get(format!("{pods}/{name}"))),
            MeasuredRequest::ApplyDeployment => {
                let name = format!("applied-{name}");
                let mut body = deployment(&name);
                body["apiVersion"] = "apps/v1".into();
                body["kind"] = "Deployment".into();

                patch(
                    format!("{deployments}/{name}?fieldManager=bench"),
                    "application/apply-patch+yaml",
                    body,
                )
            }
            MeasuredRequest::CreateCustom => custom::create(CUSTOM, &name),
            MeasuredRequest::PatchCustomStatus => {
                let path = format!("{}/{name}/status", custom::collection(CUSTOM));

                patch(
                    path,
                    "application/merge-patch+json",
                    json!({"status": {"phase": "Ready"}}),
                )
            }
        })
    }
}

async fn answer(connection: &mut LoadConnection, call: EncodedRequest) -> Result<Bytes> {
    match connection.fetch(&call).await? {
        (200..300, body) => Ok(body),
        (status, body) => {
            bail!(
                "{} {}: {status}: {}",
                call.method,
                call.path,
                String::from_utf8_lossy(&body)
            )
        }
    }
}

fn of_group(group: &str, resource: &str) -> String {
    format!("/apis/{group}/v1/namespaces/{NAMESPACE}/{resource}")
}

fn post(path: &str, body: &Value) -> EncodedRequest {
    EncodedRequest::with_body(Method::POST, path, JSON, body.to_string())
}

/// The call with a response in protobuf.
fn in_protobuf(call: EncodedRequest) -> EncodedRequest {
    EncodedRequest {
        accept: protobuf::MEDIA_TYPE,
        ..call
    }
}

/// One container with a port, six variables, requests and a probe. The scheduler ignores the pod.
fn pod_spec() -> Value {
    let variable = |number| json!({"name": format!("SETTING_{number}"), "value": format!("value-{number}")});

    json!({
        "schedulerName": "bench",
        "containers": [{
            "name": "web", "image": "example.com/shop/web:1.2.3", "args": ["--port=8080", "--verbose"],
            "ports": [{"name": "web", "containerPort": 8080}],
            "env": (0..6).map(variable).collect::<Vec<_>>(),
            "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
            "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}},
        }],
    })
}

fn pod_status() -> Value {
    let conditions =
        ["Initialized", "Ready", "ContainersReady"].map(|kind| json!({"type": kind, "status": "True"}));

    let container = json!({
        "name": "web", "image": "web", "imageID": "web", "ready": true, "restartCount": 0,
        "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}},
    });

    json!({"status": {"phase": "Running", "podIP": "10.1.0.2", "conditions": conditions, "containerStatuses": [container]}})
}

/// It is paused and has no replicas, so its controller writes only the status.
fn deployment(name: &str) -> Value {
    let labels = json!({"app": name});

    json!({
        "metadata": {"name": name},
        "spec": {
            "replicas": 0, "paused": true, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod_spec()},
        },
    })
}
