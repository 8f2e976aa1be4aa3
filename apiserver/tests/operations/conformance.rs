//! The four conformance tests of 1.37 that have no twin among upstream's tests of 1.36, written from their descriptions. Each
//! requires the operations of one resource. tests/ledger/conformance-1.37.tsv has all new tests of that release.

use super::loopback::{must, send};
use super::pod_certificates::{issued, with_preview};
use super::{NONE, column, revision};
use apiserver::LoopbackClient;
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tower::ServiceExt as _;

/// The ways to change an object.
#[derive(Clone, Copy)]
enum Change {
    Update,
    Apply,
    MergePatch,
    StrategicPatch,
    JsonPatch,
}

const CHANGES: [Change; 5] = [
    Change::Update,
    Change::Apply,
    Change::MergePatch,
    Change::StrategicPatch,
    Change::JsonPatch,
];

/// A resource of the version `v1`, with the content of its objects.
struct Resource {
    group: &'static str,
    plural: &'static str,
    kind: &'static str,
    is_namespaced: bool,
    spec: Value,
    /// Absent if the resource has no status.
    status: Option<Value>,
}

impl Resource {
    async fn check(&self) {
        let (_api, admin) = with_preview().await;
        self.check_discovery(&admin).await;

        let collection = self.collection();
        let start = revision(&must(&admin, 200, "GET", &collection, NONE).await);
        let mut events = Vec::new();
        let mut names = Vec::new();

        // Each change has its own object, because some kinds accept only one status.
        for (index, change) in CHANGES.into_iter().enumerate() {
            let name = format!("object-{index}");
            events.push(json!(["ADDED", name]));
            events.push(json!(["MODIFIED", name]));
            events.extend(self.status.as_ref().map(|_| json!(["MODIFIED", name])));

            self.check_object(&admin, &name, change).await;
            names.push(name);
        }

        let selected = format!("{collection}?labelSelector=changed");
        let list = must(&admin, 200, "GET", &selected, NONE).await;
        assert_eq!(column(&list["items"], "/metadata/name"), json!(names));

        let first = format!("{collection}/{}", names[0]);
        must(&admin, 200, "DELETE", &first, NONE).await;
        must(&admin, 404, "GET", &first, NONE).await;
        must(&admin, 200, "DELETE", &selected, NONE).await;
        assert_eq!(
            must(&admin, 200, "GET", &collection, NONE).await["items"],
            json!([])
        );

        let mut watched = self.watch(&admin, start, events.len() + names.len()).await;
        let mut deletions = watched.split_off(events.len());
        deletions.sort_by_key(Value::to_string);

        let deleted: Vec<Value> = names.iter().map(|name| json!(["DELETED", name])).collect();
        assert_eq!(watched, events);
        assert_eq!(deletions, deleted);
    }

    fn api_version(&self) -> String {
        format!("{}/v1", self.group)
    }

    fn collection(&self) -> String {
        let scope = if self.is_namespaced {
            "/namespaces/default"
        } else {
            ""
        };
        format!("/apis/{}{scope}/{}", self.api_version(), self.plural)
    }

    async fn check_discovery(&self, admin: &LoopbackClient) {
        let has = |items: &Value, pointer: &str, wanted: &str| {
            let values = column(items, pointer);
            values
                .as_array()
                .is_some_and(|values| values.contains(&json!(wanted)))
        };

        let groups = must(admin, 200, "GET", "/apis", NONE).await;
        assert!(has(&groups["groups"], "/name", self.group));

        let group = must(admin, 200, "GET", &format!("/apis/{}", self.group), NONE).await;
        assert!(has(&group["versions"], "/version", "v1"));

        let version = must(admin, 200, "GET", &format!("/apis/{}", self.api_version()), NONE).await;
        let has_status = has(&version["resources"], "/name", &format!("{}/status", self.plural));
        assert!(has(&version["resources"], "/name", self.plural));
        assert_eq!(has_status, self.status.is_some());
    }

    /// Creates an object, and changes its labels and its status.
    async fn check_object(&self, admin: &LoopbackClient, name: &str, change: Change) {
        let path = format!("{}/{name}", self.collection());
        let object = json!({"metadata": {"name": name}, "spec": self.spec});
        let created = must(admin, 201, "POST", &self.collection(), &object).await;
        assert_eq!(created["apiVersion"], json!(self.api_version()));
        assert_eq!(created["spec"], self.spec);
        assert_eq!(must(admin, 200, "GET", &path, NONE).await, created);

        let labels = json!({"changed": "yes"});
        let labelled = self
            .change(admin, change, &path, "metadata.labels", &labels)
            .await;
        assert_eq!(labelled["metadata"]["labels"], labels);
        assert_eq!(labelled["spec"], self.spec);

        if let Some(status) = &self.status {
            let reported = self
                .change(admin, change, &format!("{path}/status"), "status", status)
                .await;
            assert_eq!(&reported["status"], status);
            assert_eq!(reported["spec"], self.spec);
        }
    }

    /// Sets one field, and returns the object as it is read afterwards.
    async fn change(
        &self,
        admin: &LoopbackClient,
        change: Change,
        path: &str,
        field: &str,
        value: &Value,
    ) -> Value {
        let mut whole = must(admin, 200, "GET", path, NONE).await;
        let mut part = json!({"apiVersion": self.api_version(), "kind": self.kind, "metadata": {"name": whole["metadata"]["name"]}});
        kinds::tree::set(&mut whole, field, value.clone());
        kinds::tree::set(&mut part, field, value.clone());

        let (method, media, body) = match change {
            Change::Update => ("PUT", "application/json", whole),
            Change::Apply => ("PATCH", "application/apply-patch+yaml", part),
            Change::MergePatch => ("PATCH", "application/merge-patch+json", part),
            Change::StrategicPatch => ("PATCH", "application/strategic-merge-patch+json", part),
            Change::JsonPatch => {
                let operations =
                    json!([{"op": "add", "path": format!("/{}", field.replace('.', "/")), "value": value}]);
                ("PATCH", "application/json-patch+json", operations)
            }
        };

        let request = Request::builder()
            .method(method)
            .uri(format!("{path}?fieldManager=test"))
            .header("content-type", media)
            .body(Body::from(body.to_string()));

        let reply = admin
            .clone()
            .oneshot(request.expect("a request"))
            .await
            .expect("never fails");
        let code = reply.status();
        let answer = reply
            .into_body()
            .collect()
            .await
            .expect("a whole body")
            .to_bytes();
        assert_eq!(code, 200, "{media} {path}: {answer:?}");

        send(admin, "GET", path, NONE).await.1
    }

    /// The types and the names of the first events after a revision.
    async fn watch(&self, admin: &LoopbackClient, after: u64, count: usize) -> Vec<Value> {
        let path = format!(
            "{}?watch=true&resourceVersion={after}&timeoutSeconds=60",
            self.collection()
        );
        let request = Request::get(path).body(Body::empty()).expect("a request");
        let mut body = admin
            .clone()
            .oneshot(request)
            .await
            .expect("never fails")
            .into_body();
        let mut text = String::new();

        while text.matches('\n').count() < count {
            let frame = body.frame().await.expect("a further event").expect("a frame");
            text += &String::from_utf8_lossy(frame.data_ref().expect("data"));
        }

        let summary = |line: &str| {
            let event: Value = serde_json::from_str(line).expect("JSON");
            assert_eq!(event["object"]["apiVersion"], json!(self.api_version()));
            json!([event["type"], event["object"]["metadata"]["name"]])
        };

        text.lines().map(summary).collect()
    }
}

fn one_condition() -> Value {
    json!({"conditions": [{
        "type": "Checked", "status": "True", "reason": "Test", "message": "by a test", "lastTransitionTime": "2026-01-01T00:00:00Z",
    }]})
}

#[tokio::test]
async fn storage_version_migrations_have_all_operations() {
    let resource = Resource {
        group: "storagemigration.k8s.io",
        plural: "storageversionmigrations",
        kind: "StorageVersionMigration",
        is_namespaced: false,
        spec: json!({"resource": {"group": "example.com", "resource": "widgets"}}),
        status: Some(one_condition()),
    };

    resource.check().await;
}

#[tokio::test]
async fn device_taint_rules_have_all_operations() {
    let taint =
        json!({"key": "example.com/repair", "effect": "NoSchedule", "timeAdded": "2026-01-01T00:00:00Z"});

    let resource = Resource {
        group: "resource.k8s.io",
        plural: "devicetaintrules",
        kind: "DeviceTaintRule",
        is_namespaced: false,
        spec: json!({"deviceSelector": {"driver": "example.com"}, "taint": taint}),
        status: Some(one_condition()),
    };

    resource.check().await;
}

#[tokio::test]
async fn cluster_trust_bundles_have_all_operations() {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = params.self_signed(&KeyPair::generate().unwrap()).unwrap();

    let resource = Resource {
        group: "certificates.k8s.io",
        plural: "clustertrustbundles",
        kind: "ClusterTrustBundle",
        is_namespaced: false,
        spec: json!({"trustBundle": authority.pem()}),
        status: None,
    };

    resource.check().await;
}

#[tokio::test]
async fn pod_certificate_requests_have_all_operations() {
    let key = KeyPair::generate().unwrap();
    let stub = CertificateParams::default().serialize_request(&key).unwrap();

    let spec = json!({
        "signerName": "example.com/pods", "podName": "pod", "podUID": "1", "serviceAccountName": "account",
        "serviceAccountUID": "2", "nodeName": "node", "nodeUID": "3", "maxExpirationSeconds": 86400,
        "stubPKCS10Request": STANDARD.encode(stub.der()),
    });

    let resource = Resource {
        group: "certificates.k8s.io",
        plural: "podcertificaterequests",
        kind: "PodCertificateRequest",
        is_namespaced: true,
        spec,
        status: Some(issued(&key, [-1, 15, 59])["status"].clone()),
    };

    resource.check().await;
}
