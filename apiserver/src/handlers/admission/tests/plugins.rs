//! What the built-in plugins do with stored objects, where no recorded answer of upstream shows it.

use super::ask;
use crate::{ApiServer, ApiServerConfig, AuditLimits, Auditor};
use access::tokens::ServiceAccountSigner;
use json_tree::json;
use mvcc::{Key, Transaction, WriteOperation};
use raft_store::{Env, Store, StoreOptions};
use schema::Tree;
use std::time::Duration;

const CORE: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const NODES: &str = "/api/v1/nodes";

struct Server(ApiServer);

impl Server {
    async fn start() -> Self {
        Self::with(ApiServerConfig::new(ServiceAccountSigner::generate())).await
    }

    async fn with(config: ApiServerConfig) -> Self {
        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .expect("a memory store opens");

        let server = Self(ApiServer::new(config, store));
        server.0.bootstrap().await;

        server
            .create(&format!("{CORE}/serviceaccounts"), named("default"))
            .await;

        server
    }

    async fn must(&self, code: u16, method: &str, path: &str, body: Tree) -> Tree {
        let (got, answer) = ask(&self.0, "admin", method, path, body).await;
        assert_eq!(got, code, "{method} {path}: {answer}");
        answer
    }

    async fn create(&self, path: &str, body: Tree) -> Tree {
        self.must(201, "POST", path, body).await
    }

    async fn patch(&self, path: &str, body: Tree) -> Tree {
        self.must(200, "PATCH", path, body).await
    }

    async fn refuses(&self, method: &str, path: &str, body: Tree, why: &str) {
        let answer = self.must(403, method, path, body).await;

        assert!(
            answer["message"].as_str().is_some_and(|text| text.contains(why)),
            "{answer}"
        );
    }

    async fn set(&self, settings: Tree) {
        assert_eq!(self.0.change_settings(&settings).await, Ok(true));
    }

    /// Stores an object without a namespace that admission would refuse.
    async fn store(&self, group: &str, plural: &str, object: &Tree) {
        let state = &self.0.inner;
        let catalog = self.0.inner.catalog();
        let kind = catalog.find(group, "v1", plural).unwrap();
        let key = Key::new(&*kind.stored_as, "", object["metadata"]["name"].as_str().unwrap());

        let operations = vec![WriteOperation::Put(
            state.codec.object(kind, key, object).unwrap(),
        )];

        state
            .store
            .propose(Transaction {
                operations,
                ..Transaction::default()
            })
            .await
            .unwrap();
    }
}

fn named(name: &str) -> Tree {
    json!({"metadata": {"name": name}})
}

fn pod(name: &str, mut spec: Tree) -> Tree {
    spec["containers"] = json!([{"name": "c", "image": "i", "resources": cpu("1")}]);
    json!({"metadata": {"name": name}, "spec": spec})
}

fn cpu(amount: &str) -> Tree {
    json!({"requests": {"cpu": amount}, "limits": {"cpu": amount}})
}

fn claim(name: &str, class: Option<&str>) -> Tree {
    let mut claim = sized("1Gi");
    claim["metadata"] = json!({"name": name});
    claim["spec"]["accessModes"] = json!(["ReadWriteOnce"]);
    claim["spec"]["storageClassName"] = json!(class);
    claim
}

fn sized(size: &str) -> Tree {
    json!({"spec": {"resources": {"requests": {"storage": size}}}})
}

fn label() -> Tree {
    json!({"metadata": {"labels": {"changed": "yes"}}})
}

#[tokio::test]
async fn a_claim_grows_only_with_its_class_and_gets_the_newest_default() {
    let server = Server::start().await;

    for (name, class) in [("none", None), ("gone", Some("gone"))] {
        server.create(CLAIMS, claim(name, class)).await;

        server
            .patch(
                &format!("{CLAIMS}/{name}/status"),
                json!({"status": {"phase": "Bound"}}),
            )
            .await;

        server
            .refuses(
                "PATCH",
                &format!("{CLAIMS}/{name}"),
                sized("2Gi"),
                "must support resize",
            )
            .await;
    }

    for (name, year) in [("a", 2020), ("b", 2022), ("c", 2021)] {
        let metadata = json!({"name": name, "uid": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z"),
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}});

        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": metadata, "provisioner": "p"});
        server.store("storage.k8s.io", "storageclasses", &class).await;
    }

    assert_eq!(
        server.create(CLAIMS, claim("new", None)).await["spec"]["storageClassName"],
        "b"
    );
}

#[tokio::test]
async fn limit_ranges_check_resizes_and_nothing_that_is_being_deleted() {
    let server = Server::start().await;
    server.create(PODS, pod("p", json!({}))).await;
    server.create(CLAIMS, claim("c", None)).await;
    let limits = json!([{"type": "Pod", "max": {"cpu": "500m"}}, {"type": "PersistentVolumeClaim", "max": {"storage": "1Mi"}}]);

    server
        .create(
            &format!("{CORE}/limitranges"),
            json!({"metadata": {"name": "l"}, "spec": {"limits": limits}}),
        )
        .await;

    let mut resized = server.patch(&format!("{PODS}/p"), label()).await;
    resized["spec"]["containers"][0]["resources"] = cpu("2");

    server
        .refuses(
            "PUT",
            &format!("{PODS}/p/resize"),
            resized,
            "maximum cpu usage per Pod is 500m",
        )
        .await;

    let one = format!("{CLAIMS}/c");

    server
        .refuses("PATCH", &one, label(), "maximum storage usage")
        .await;

    server.must(200, "DELETE", &one, Tree::Null).await;
    server.patch(&one, label()).await;
}

#[tokio::test]
async fn a_terminating_namespace_binds_no_pod_and_any_namespace_answers_access_reviews() {
    let server = Server::start().await;
    let namespace = "/api/v1/namespaces/ending";
    server.create("/api/v1/namespaces", named("ending")).await;

    server
        .create(&format!("{namespace}/serviceaccounts"), named("default"))
        .await;

    server
        .create(&format!("{namespace}/pods"), pod("p", json!({})))
        .await;

    server.must(200, "DELETE", namespace, Tree::Null).await;
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "n"}});

    for path in ["pods/p/binding", "bindings"] {
        server
            .refuses(
                "POST",
                &format!("{namespace}/{path}"),
                binding.clone(),
                "it is being terminated",
            )
            .await;
    }

    for name in ["ending", "absent"] {
        let spec = json!({"user": "u", "resourceAttributes": {"namespace": name, "verb": "get", "resource": "pods"}});
        let path = format!("/apis/authorization.k8s.io/v1/namespaces/{name}/localsubjectaccessreviews");
        server.create(&path, json!({"spec": spec})).await;
    }
}

#[tokio::test]
async fn a_node_is_tainted_once_and_resizes_what_it_declares() {
    let server = Server::start().await;
    let taints = json!([{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]);
    let status = json!({"declaredFeatures": ["Other"], "allocatable": {"cpu": "9"}});
    let node = json!({"metadata": {"name": "n"}, "spec": {"taints": taints}, "status": status});
    assert_eq!(server.create(NODES, node).await["spec"]["taints"], taints);

    let untainted = server
        .patch(&format!("{NODES}/n"), json!({"spec": {"taints": null}}))
        .await;

    assert_eq!(untainted["spec"]["taints"], Tree::Null);

    let mut resized = server
        .create(PODS, pod("p", json!({"nodeName": "n", "resources": cpu("2")})))
        .await;

    resized["spec"]["resources"] = cpu("3");

    let why =
        "requires features InPlacePodLevelResourcesVerticalScaling which are not available on node \"n\"";

    server
        .refuses("PUT", &format!("{PODS}/p/resize"), resized, why)
        .await;

    let elsewhere = server.create(PODS, pod("q", json!({"nodeName": "absent"}))).await;
    assert_eq!(elsewhere["metadata"]["labels"], Tree::Null);
}

#[tokio::test]
async fn pod_groups_need_their_template_and_get_a_finalizer_like_attributes_classes() {
    let server = Server::start().await;

    server
        .set(json!({"feature-gates": "GenericWorkload=true,GangScheduling=true"}))
        .await;

    let base = "/apis/scheduling.k8s.io/v1alpha2/namespaces/default";
    let groups = format!("{base}/podgroups");
    let policy = json!({"basic": {}});

    let group = |template: &str| {
        let reference = json!({"workload": {"workloadName": "w", "podGroupTemplateName": template}});
        json!({"metadata": {"generateName": "g-"}, "spec": {"podGroupTemplateRef": reference, "schedulingPolicy": policy}})
    };

    server
        .refuses("POST", &groups, group("t"), "Workload \"w\" not found")
        .await;

    let spec = json!({"podGroupTemplates": [{"name": "t", "schedulingPolicy": policy}]});
    let workload = json!({"metadata": {"name": "w", "finalizers": ["example.com/kept"]}, "spec": spec});
    server.create(&format!("{base}/workloads"), workload).await;

    server
        .refuses("POST", &groups, group("u"), "PodGroupTemplate \"u\" not found")
        .await;

    let finalizers = server.create(&groups, group("t")).await["metadata"]["finalizers"].take();
    assert_eq!(finalizers, json!([kinds::scheduling::pod_group::FINALIZER]));

    server
        .must(200, "DELETE", &format!("{base}/workloads/w"), Tree::Null)
        .await;

    server
        .refuses("POST", &groups, group("t"), "is being deleted")
        .await;

    let protected = json!(["kubernetes.io/vac-protection"]);

    for (name, given) in [("a", json!([])), ("b", protected.clone())] {
        let class = json!({"metadata": {"name": name, "finalizers": given}, "driverName": "d", "parameters": {"a": "b"}});

        let created = server
            .create("/apis/storage.k8s.io/v1/volumeattributesclasses", class)
            .await;

        assert_eq!(created["metadata"]["finalizers"], protected);
    }
}

#[tokio::test]
async fn a_pod_gets_the_lowest_default_class_and_the_tolerations_of_the_settings() {
    let server = Server::start().await;

    for (name, value) in [("a", 2), ("b", 1), ("c", 3)] {
        let class = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
            "metadata": {"name": name, "uid": name}, "value": value, "globalDefault": true});

        server.store("scheduling.k8s.io", "priorityclasses", &class).await;
    }

    server
        .set(json!({"tolerate-not-ready": "20", "tolerate-unreachable": "40"}))
        .await;

    let spec = server.create(PODS, pod("p", json!({}))).await["spec"].take();
    assert_eq!(spec["priorityClassName"], "b");

    for (at, key, seconds) in [(0, "not-ready", 20), (1, "unreachable", 40)] {
        assert_eq!(
            spec["tolerations"][at]["key"],
            format!("node.kubernetes.io/{key}")
        );

        assert_eq!(spec["tolerations"][at]["tolerationSeconds"], seconds);
    }
}

#[tokio::test]
async fn a_pod_waits_for_the_default_account_of_a_new_namespace() {
    let server = Server::start().await;
    server.create("/api/v1/namespaces", named("new")).await;
    let mut creating = Box::pin(server.create("/api/v1/namespaces/new/pods", pod("p", json!({}))));

    // The request looks for the account only while it is polled.
    assert!(
        tokio::time::timeout(Duration::from_millis(50), &mut creating)
            .await
            .is_err()
    );

    server
        .create("/api/v1/namespaces/new/serviceaccounts", named("default"))
        .await;

    creating.await;
}

#[tokio::test]
async fn a_file_requires_quotas_also_in_namespaces_that_have_none() {
    let server = Server::start().await;
    let folder = tempfile::tempdir().unwrap();

    let limited = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "ResourceQuotaConfiguration",
        "limitedResources": [{"resource": "pods", "matchContains": ["limits.cpu"]}]});

    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
        "plugins": [{"name": "ResourceQuota", "configuration": limited}]});

    let path = folder.path().join("admission.json");
    std::fs::write(&path, file.to_string()).unwrap();

    server
        .set(json!(crate::read_admission(&path).unwrap().settings))
        .await;

    server
        .refuses(
            "POST",
            PODS,
            pod("p", json!({})),
            "insufficient quota to consume: limits.cpu",
        )
        .await;

    let quotas = format!("{CORE}/resourcequotas");
    let hard = json!({"limits.cpu": "1"});

    server
        .create(
            &quotas,
            json!({"metadata": {"name": "q"}, "spec": {"hard": hard}}),
        )
        .await;

    server
        .patch(
            &format!("{quotas}/q/status"),
            json!({"status": {"hard": hard, "used": {"limits.cpu": "0"}}}),
        )
        .await;

    server.create(PODS, pod("p", json!({}))).await;
}

#[tokio::test]
async fn stored_invalid_labels_of_pod_security_stop_no_update_and_are_audited() {
    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    let folder = tempfile::tempdir().unwrap();
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, resources: [{resources: [pods]}]}]}";
    let log = folder.path().join("audit.log");
    config.audit = Some(Auditor::open(Some(policy), &log, AuditLimits::default()).unwrap());
    let server = Server::with(config).await;
    let mut namespace = server.must(200, "GET", CORE, Tree::Null).await;
    namespace["metadata"]["labels"]["pod-security.kubernetes.io/warn"] = json!("odd");
    kinds::tree::remove(&mut namespace, "metadata.resourceVersion");
    server.store("", "namespaces", &namespace).await;
    server.patch(CORE, label()).await;

    server
        .must(
            422,
            "PATCH",
            CORE,
            json!({"metadata": {"labels": {"pod-security.kubernetes.io/warn": "odder"}}}),
        )
        .await;

    server.create(PODS, pod("p", json!({}))).await;
    server.0.flush_audit().await;
    let text = std::fs::read_to_string(log).unwrap();

    assert!(
        text.contains(r#""pod-security.kubernetes.io/error":"Failed to parse policy: metadata.labels["#),
        "{text}"
    );
}
