//! Policies as clients see them while the server runs. The texts of responses are compared with upstream in
//! tests/upstream/recorded.

use super::{AdmissionPolicies, GROUP};
use crate::config_files::AdmissionManifests;
use crate::resources::catalog::Catalog;
use crate::state::ApiServerState;
use crate::state::reviewers::{
    AdmissionContext, AdmissionOperation, AdmissionReviewer as _, ReviewNotes, ReviewedWrite, WriteTarget,
};
use crate::{ApiServer, ApiServerConfig};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use json_tree::json;
use kinds::FeatureGates;
use raft_store::{Env, Store, StoreOptions};
use schema::Tree;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt as _;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

struct Server(ApiServer);

impl Server {
    async fn start() -> Self {
        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .expect("a memory store opens");

        let server = ApiServer::new(ApiServerConfig::new(ServiceAccountSigner::generate()), store);
        server.bootstrap().await;
        Self(server)
    }

    async fn send(&self, user: &UserInfo, method: &str, path: &str, body: Tree) -> (u16, Tree) {
        let media = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };

        let body = if body.is_null() {
            Body::empty()
        } else {
            Body::from(body.to_string())
        };

        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", media);

        let client = self.0.local(user.clone(), "test");

        let reply = client
            .oneshot(request.body(body).expect("a request"))
            .await
            .expect("never fails");

        let code = reply.status().as_u16();

        let bytes = reply
            .into_body()
            .collect()
            .await
            .expect("a whole body")
            .to_bytes();

        (code, serde_json::from_slice(&bytes).unwrap_or_default())
    }

    async fn ask(&self, method: &str, path: &str, body: Tree) -> (u16, Tree) {
        self.send(
            &UserInfo::authenticated("admin", &[groups::MASTERS]),
            method,
            path,
            body,
        )
        .await
    }

    async fn make(&self, path: &str, body: Tree) {
        let (code, answer) = self.ask("POST", path, body).await;
        assert_eq!(code, 201, "{answer}");
    }

    /// Creates a policy with a binding. The spec is that of the policy without its constraints.
    async fn bind(&self, plural: &str, name: &str, resources: Tree, mut spec: Tree) {
        let rule =
            json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": resources});

        spec["matchConstraints"] = json!({"resourceRules": [rule]});

        if plural.starts_with("mutating") {
            spec["matchConstraints"]["resourceRules"][0]["operations"] = json!(["CREATE", "UPDATE"]);
        }

        self.make(
            &path(&format!("{plural}ies"), ""),
            json!({"metadata": {"name": name}, "spec": spec}),
        )
        .await;

        let binding = json!({"policyName": name, "validationActions": ["Deny"]});
        let binding = json!({"metadata": {"name": name}, "spec": binding});
        self.make(&path(&format!("{plural}ybindings"), ""), binding).await;
    }
}

fn path(plural: &str, name: &str) -> String {
    format!(
        "/apis/{GROUP}/v1/{plural}{}{name}",
        if name.is_empty() { "" } else { "/" }
    )
}

const VALIDATING: &str = "validatingadmissionpolic";
const MUTATING: &str = "mutatingadmissionpolic";

fn map(name: &str, data: Tree) -> Tree {
    json!({"metadata": {"name": name}, "data": data})
}

#[tokio::test]
async fn a_policy_is_effective_at_once_until_its_binding_is_deleted() {
    let server = Server::start().await;
    let validations = json!({"validations": [{"expression": "object.metadata.name != 'no'"}]});

    server
        .bind(VALIDATING, "names", json!(["configmaps"]), validations)
        .await;

    assert_eq!(server.ask("POST", MAPS, map("no", json!({}))).await.0, 422);
    server.make(MAPS, map("yes", json!({}))).await;
    let binding = path("validatingadmissionpolicybindings", "names");
    assert_eq!(server.ask("DELETE", &binding, Tree::Null).await.0, 200);
    server.make(MAPS, map("no", json!({}))).await;
}

#[tokio::test]
async fn a_policy_against_everything_cannot_stop_repairs() {
    let server = Server::start().await;
    let node = json!({"metadata": {"name": "n"}});
    server.make("/api/v1/nodes", node).await;

    // The expression fails for all objects.
    let validations = json!({"validations": [{"expression": "object.spec.none == 1"}]});

    server
        .bind(VALIDATING, "broken", json!(["*/*"]), validations)
        .await;

    let mutation = json!({"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'remove', path: '/none'}]"}});
    let mutations = json!({"mutations": [mutation], "reinvocationPolicy": "Never"});
    server.bind(MUTATING, "broken", json!(["*/*"]), mutations).await;

    assert_eq!(
        server.ask("POST", MAPS, map("a", json!({}))).await.0,
        403,
        "both refuse it, mutations first"
    );

    let lease = json!({"metadata": {"name": "l"}, "spec": {}});

    server
        .make(
            "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases",
            lease,
        )
        .await;

    let endpoints = json!({"metadata": {"name": "of-a-user"}});
    let (code, answer) = server
        .ask("POST", "/api/v1/namespaces/default/endpoints", endpoints)
        .await;
    assert_eq!(code, 403, "{answer}");

    let status = json!({"status": {"phase": "Running"}});
    let (code, answer) = server.ask("PATCH", "/api/v1/nodes/n/status", status).await;
    assert_eq!(code, 200, "{answer}");
    let review = json!({"spec": {"resourceAttributes": {"verb": "get", "resource": "pods"}}});

    server
        .make("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review)
        .await;

    for kind in [VALIDATING, MUTATING] {
        for (end, name) in [("ybindings", "broken"), ("ies", "broken")] {
            let path = path(&format!("{kind}{end}"), name);
            assert_eq!(server.ask("DELETE", &path, Tree::Null).await.0, 200, "{path}");
        }
    }

    server.make(MAPS, map("a", json!({}))).await;
}

#[tokio::test]
async fn mutations_are_repeated_after_later_changes() {
    let server = Server::start().await;

    for (name, again) in [("a", "IfNeeded"), ("b", "Never")] {
        let expression = format!("Object{{data: {{'{name}': string(object.data.size())}}}}");

        let mutation =
            json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});

        let spec = json!({"mutations": [mutation], "reinvocationPolicy": again});
        server.bind(MUTATING, name, json!(["configmaps"]), spec).await;
    }

    let (_, created) = server.ask("POST", MAPS, map("m", json!({"x": "1"}))).await;
    assert_eq!(created["data"], json!({"a": "3", "b": "2", "x": "1"}));
}

fn cluster<'a>(state: &'a ApiServerState, catalog: &'a Catalog) -> AdmissionContext<'a> {
    AdmissionContext {
        staging: None,
        store: &state.store,
        codec: &state.codec,
        catalog,
        env: &state.env,
        slices: &state.slices,
        reach: state.reach(),
        permissions: &state.permissions,
        metrics: &state.metrics.admission,
        server_options: &state.config.server_options,
        processors: &state.bodies.processors,
    }
}

#[tokio::test]
async fn the_audit_log_gets_annotations_of_accepted_writes() {
    let server = Server::start().await;
    let annotation = json!({"key": "who", "valueExpression": "'user ' + request.userInfo.username"});
    let validations = json!([{"expression": "object.metadata.name != 'a'", "message": "no a"}]);
    let spec = json!({"validations": validations, "auditAnnotations": [annotation]});

    server
        .bind(VALIDATING, "audited", json!(["configmaps"]), spec)
        .await;

    let binding = path("validatingadmissionpolicybindings", "audited");
    let audit = json!({"spec": {"validationActions": ["Audit"]}});
    assert_eq!(server.ask("PATCH", &binding, audit).await.0, 200);

    let state = &server.0.inner;
    let catalog = state.catalog();
    let notes = ReviewNotes::default();
    let user = UserInfo::authenticated("una", &[]);

    let write = ReviewedWrite {
        target: WriteTarget {
            kind: catalog.find("", "v1", "configmaps").expect("a served kind"),
            sub: "",
            operation: AdmissionOperation::Create,
            namespace: "default",
            cluster: cluster(state, &catalog),
        },
        name: "",
        user: &user,
        dry_run: false,
        options: Tree::Null,
        notes: &notes,
        plugins: &|_| Ok(()),
    };

    AdmissionPolicies::new(&AdmissionManifests::default())
        .validate(&write, &map("a", json!({})), None)
        .await
        .expect("only audited");

    let annotations = notes.into_inner().annotations;

    let failure = json!([{"message": "no a", "policy": "audited", "binding": "audited", "expressionIndex": 0,
        "validationActions": ["Audit"]}]);

    let (key, value) = &annotations[1];
    assert_eq!(key, "validation.policy.admission.k8s.io/validation_failure");
    assert_eq!(serde_json::from_str::<Tree>(value).expect("JSON"), failure);
    assert_eq!(annotations[0], ("audited/who".to_owned(), "user una".to_owned()));
}

#[tokio::test]
async fn the_preview_has_all_audit_failures_in_one_annotation() {
    let server = Server::start().await;
    let audit = json!({"spec": {"validationActions": ["Audit"]}});

    for name in ["a", "b"] {
        let spec = json!({"validations": vec![json!({"expression": "false"}); 30]});
        server.bind(VALIDATING, name, json!(["configmaps"]), spec).await;

        let binding = path("validatingadmissionpolicybindings", name);
        assert_eq!(server.ask("PATCH", &binding, audit.clone()).await.0, 200);
    }

    let state = &server.0.inner;

    for (gates, count, last) in [(FeatureGates::default(), 1, "a"), (FeatureGates::ALL, 50, "b")] {
        let catalog = state.catalog().with_gates(gates);
        let notes = ReviewNotes::default();
        let user = UserInfo::authenticated("una", &[]);

        let write = ReviewedWrite {
            target: WriteTarget {
                kind: catalog.find("", "v1", "configmaps").expect("a served kind"),
                sub: "",
                operation: AdmissionOperation::Create,
                namespace: "default",
                cluster: cluster(state, &catalog),
            },
            name: "",
            user: &user,
            dry_run: false,
            options: Tree::Null,
            notes: &notes,
            plugins: &|_| Ok(()),
        };

        AdmissionPolicies::new(&AdmissionManifests::default())
            .validate(&write, &map("a", json!({})), None)
            .await
            .expect("only audited");

        let annotations = notes.into_inner().annotations;
        let failures: Vec<Tree> = serde_json::from_str(&annotations[0].1).expect("JSON");

        assert_eq!(annotations.len(), 1);
        assert_eq!(failures.len(), count);
        assert_eq!(failures[count - 1]["policy"], last);
    }
}

#[tokio::test]
async fn unchanged_policies_are_not_compiled_again() {
    let server = Server::start().await;
    let validations = || json!({"validations": [{"expression": "true"}]});
    let state = &server.0.inner;
    let catalog = state.catalog();
    let policies = AdmissionPolicies::new(&AdmissionManifests::default());
    let cluster = cluster(state, &catalog);

    assert!(
        policies.validating.current(&cluster).is_none(),
        "there are no bindings"
    );

    server
        .bind(VALIDATING, "a", json!(["configmaps"]), validations())
        .await;

    let first = policies.validating.current(&cluster).expect("a binding");
    server.make(MAPS, map("m", json!({}))).await;
    let second = policies.validating.current(&cluster).expect("a binding");
    assert!(Arc::ptr_eq(&first, &second), "another write changes nothing");

    server
        .bind(VALIDATING, "b", json!(["configmaps"]), validations())
        .await;

    let third = policies.validating.current(&cluster).expect("two bindings");
    assert!(Arc::ptr_eq(&first.all()[0].policy, &third.all()[0].policy));
    assert_eq!(third.all().len(), 2);
}

#[tokio::test]
async fn authors_need_permission_to_read_the_parameters() {
    let server = Server::start().await;
    let author = UserInfo::authenticated("una", &[]);
    let rules = json!([{"apiGroups": [GROUP], "resources": ["*"], "verbs": ["*"]}]);
    let access = "/apis/rbac.authorization.k8s.io/v1";

    server
        .make(
            &format!("{access}/clusterroles"),
            json!({"metadata": {"name": "author"}, "rules": rules}),
        )
        .await;

    let subject = json!({"kind": "User", "name": "una", "apiGroup": "rbac.authorization.k8s.io"});
    let role = json!({"kind": "ClusterRole", "name": "author", "apiGroup": "rbac.authorization.k8s.io"});
    let binding = json!({"metadata": {"name": "author"}, "subjects": [subject], "roleRef": role});

    server
        .make(&format!("{access}/clusterrolebindings"), binding)
        .await;

    let rule =
        json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});

    let spec =
        json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]});

    let plain = json!({"metadata": {"name": "plain"}, "spec": spec});
    let policies = path("validatingadmissionpolicies", "");

    assert_eq!(
        server.send(&author, "POST", &policies, plain.clone()).await.0,
        201
    );

    let mut secret = plain;
    secret["metadata"]["name"] = json!("secret");
    secret["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": "Secret"});
    let (code, answer) = server.send(&author, "POST", &policies, secret.clone()).await;
    assert_eq!(code, 422, "{answer}");
    let text = "spec.paramKind: Forbidden: user &{una  [system:authenticated] map[]} must have \"get\" permission on all objects of the referenced paramKind (kind=Secret, apiVersion=v1)";

    assert!(
        answer["message"]
            .as_str()
            .is_some_and(|message| message.ends_with(text)),
        "{answer}"
    );

    server.make(&policies, secret).await;

    let spec = json!({"policyName": "secret", "validationActions": ["Deny"],
        "paramRef": {"name": "s", "namespace": "default", "parameterNotFoundAction": "Deny"}});

    let binding = json!({"metadata": {"name": "secret"}, "spec": spec});

    let (code, answer) = server
        .send(
            &author,
            "POST",
            &path("validatingadmissionpolicybindings", ""),
            binding,
        )
        .await;

    assert_eq!(code, 422, "{answer}");

    assert!(
        answer["message"]
            .as_str()
            .is_some_and(|message| message.contains("referenced by paramRef"))
    );
}

#[tokio::test]
async fn the_status_says_which_expressions_do_not_fit_the_schema() {
    let server = Server::start().await;
    let validations = json!({"validations": [{"expression": "object.dat.x == 'y'"}]});

    server
        .bind(VALIDATING, "typed", json!(["configmaps"]), validations)
        .await;

    let path = path("validatingadmissionpolicies", "typed");

    // Rules with wildcards are not checked.
    let rule =
        json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["configmaps"]});

    let patch = json!({"spec": {"matchConstraints": {"resourceRules": [rule]}}});
    assert_eq!(server.ask("PATCH", &path, patch).await.0, 200);

    let warnings = loop {
        let (_, policy) = server.ask("GET", &path, Tree::Null).await;

        if policy["status"]["observedGeneration"] == 2 {
            break policy["status"]["typeChecking"]["expressionWarnings"].clone();
        }

        tokio::time::sleep(Duration::from_millis(2)).await;
    };

    let text = "/v1, Kind=ConfigMap: ERROR: <input>:1:7: undefined field 'dat'\n | object.dat.x == 'y'\n | ......^\n";

    assert_eq!(
        warnings,
        json!([{"fieldRef": "spec.validations[0].expression", "warning": text}])
    );
}
