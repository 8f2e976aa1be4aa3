//! Webhooks and admission policies in folders of the server.

use super::loopback::{Loopback, client_of, must, send};
use super::preview::set_preview;
use super::{MAPS, NONE, assert_says, map, server, until};
use access::tokens::ServiceAccountSigner;
use apiserver::{AdmissionFile, ApiServerConfig, ConfigFileError, LoopbackClient};
use json_tree::{Value, json};
use std::path::Path;

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const NAME: &str = "guard.static.k8s.io";

/// Writes a folder for each plugin, and reads an AdmissionConfiguration that names them.
fn configure(root: &Path, plugins: &[(&str, Vec<Value>)]) -> Result<AdmissionFile, ConfigFileError> {
    let mut entries = Vec::new();

    for (plugin, objects) in plugins {
        let folder = root.join(plugin);
        write(&folder, objects);

        let kind = if plugin.ends_with("Webhook") {
            "WebhookAdmissionConfiguration".to_owned()
        } else {
            format!("{plugin}Configuration")
        };

        let configuration = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "staticManifestsDir": folder.to_str()});
        entries.push(json!({"name": plugin, "configuration": configuration}));
    }

    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": entries});
    let path = root.join("admission.yaml");
    std::fs::write(&path, file.to_string()).expect("a temporary folder");
    apiserver::read_admission(&path)
}

/// Replaces the file of a folder in one step.
fn write(folder: &Path, objects: &[Value]) {
    let documents: Vec<String> = objects.iter().map(Value::to_string).collect();
    let draft = folder.join("draft");

    std::fs::create_dir_all(folder).expect("a temporary folder");
    std::fs::write(&draft, documents.join("\n---\n")).expect("a temporary folder");
    std::fs::rename(draft, folder.join("objects.yaml")).expect("a temporary folder");
}

async fn start(file: AdmissionFile) -> LoopbackClient {
    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    config.admission_manifests = file.manifests;
    client_of(config).await
}

fn manifest(kind: &str, field: &str, content: Value) -> Value {
    let mut object =
        json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": NAME}});
    object[field] = content;
    object
}

/// The creation of ConfigMaps and of the configurations of admission.
fn rules() -> Value {
    let resources = [
        "configmaps",
        "validatingadmissionpolicybindings",
        "validatingwebhookconfigurations",
    ];
    json!([{"apiGroups": ["*"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": resources}])
}

/// A policy with its binding that refuses objects of one name.
fn refusing(name: &str) -> Vec<Value> {
    let validations = json!([{"expression": format!("object.metadata.name != '{name}'")}]);
    let policy = json!({"matchConstraints": {"resourceRules": rules()}, "validations": validations});
    let binding = json!({"policyName": NAME, "validationActions": ["Deny"]});

    vec![
        manifest("ValidatingAdmissionPolicy", "spec", policy),
        manifest("ValidatingAdmissionPolicyBinding", "spec", binding),
    ]
}

fn webhooks(kind: &str, client: &Value) -> Vec<Value> {
    let hooks = json!([{
        "name": "guard.example.com", "clientConfig": client, "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "rules": rules(), "matchConditions": [{"name": "named", "expression": format!("object.metadata.name == '{}'", kind.to_lowercase())}],
    }]);

    vec![manifest(
        &format!("{kind}WebhookConfiguration"),
        "webhooks",
        hooks,
    )]
}

#[tokio::test]
async fn policies_in_files_guard_the_configurations_and_follow_their_files() {
    let root = tempfile::tempdir().unwrap();

    let mutation = json!({"expression": "Object{metadata: Object.metadata{labels: {'seen': 'yes'}}}"});

    let policy = json!({
        "matchConstraints": {"resourceRules": rules()}, "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": mutation}],
    });

    let labelling = vec![
        manifest("MutatingAdmissionPolicy", "spec", policy),
        manifest(
            "MutatingAdmissionPolicyBinding",
            "spec",
            json!({"policyName": NAME}),
        ),
    ];

    let plugins = [
        ("ValidatingAdmissionPolicy", refusing("a")),
        ("MutatingAdmissionPolicy", labelling),
    ];
    let admin = start(configure(root.path(), &plugins).unwrap()).await;

    assert_says(&must(&admin, 422, "POST", MAPS, &map("a", "1")).await, NAME);
    let created = must(&admin, 201, "POST", MAPS, &map("b", "1")).await;
    assert_eq!(created["metadata"]["labels"]["seen"], "yes");

    let bindings = format!("{ADMISSION}/validatingadmissionpolicybindings");
    let binding =
        json!({"metadata": {"name": "a"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    assert_says(&must(&admin, 422, "POST", &bindings, &binding).await, NAME);
    must(&admin, 404, "DELETE", &format!("{bindings}/{NAME}"), NONE).await;

    write(&root.path().join("ValidatingAdmissionPolicy"), &refusing("c"));
    until(async || send(&admin, "POST", MAPS, &map("a", "1")).await.0 == 201).await;
    must(&admin, 422, "POST", MAPS, &map("c", "1")).await;
}

#[tokio::test]
async fn webhooks_in_files_also_see_configurations() {
    let root = tempfile::tempdir().unwrap();

    let hook = Loopback::start(|_, review| {
        let response = json!({"uid": review["request"]["uid"], "allowed": false});
        (
            200,
            json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}),
        )
    })
    .await;

    let client = json!({"url": format!("https://127.0.0.1:{}/", hook.port), "caBundle": hook.bundle});

    let plugins = [
        ("MutatingAdmissionWebhook", webhooks("Mutating", &client)),
        ("ValidatingAdmissionWebhook", webhooks("Validating", &client)),
    ];

    let admin = start(configure(root.path(), &plugins).unwrap()).await;

    for path in [
        MAPS.to_owned(),
        format!("{ADMISSION}/validatingwebhookconfigurations"),
    ] {
        for name in ["mutating", "validating"] {
            let refusal = must(&admin, 400, "POST", &path, &json!({"metadata": {"name": name}})).await;
            assert_says(&refusal, "\"guard.example.com\" denied the request");
        }

        must(
            &admin,
            201,
            "POST",
            &path,
            &json!({"metadata": {"name": "other"}}),
        )
        .await;
    }
}

#[test]
fn invalid_manifests_are_refused_with_their_file() {
    let changed = |index: usize, path: &str, value: Value| {
        let mut objects = refusing("a");
        kinds::tree::set(&mut objects[index], path, value);
        ("ValidatingAdmissionPolicy", objects)
    };

    let service = json!({"service": {"namespace": "default", "name": "hook"}});

    for (plugin, why) in [
        (
            changed(1, "metadata.name", json!("plain")),
            "must end with .static.k8s.io",
        ),
        (
            changed(1, "spec.policyName", json!("other")),
            "the folder has no policy \"other\"",
        ),
        (changed(1, "spec.action", json!("Deny")), "unknown field"),
        (
            changed(0, "spec.validations", json!([{"expression": "1 +"}])),
            "compilation failed",
        ),
        (
            changed(
                0,
                "spec.paramKind",
                json!({"apiVersion": "v1", "kind": "ConfigMap"}),
            ),
            "paramKind is not supported",
        ),
        (
            (
                "ValidatingAdmissionPolicy",
                [refusing("a"), refusing("b")].concat(),
            ),
            "has the same name",
        ),
        (
            ("MutatingAdmissionPolicy", refusing("a")),
            "takes only MutatingAdmissionPolicy and",
        ),
        (
            ("MutatingAdmissionWebhook", webhooks("Mutating", &service)),
            "use clientConfig.url",
        ),
    ] {
        let root = tempfile::tempdir().unwrap();
        let error = configure(root.path(), &[plugin]).unwrap_err().to_string();
        assert!(
            error.contains("objects.yaml") && error.contains(why),
            "{why}: {error}"
        );
    }
}

#[tokio::test]
async fn the_gate_reserves_the_names_of_manifests() {
    let (api, admin) = server().await;
    let path = format!("{ADMISSION}/validatingwebhookconfigurations");
    let named = |name: &str| json!({"metadata": {"name": name}});
    must(&admin, 201, "POST", &path, &named(NAME)).await;

    set_preview(&api, &admin, true).await;
    assert_says(
        &must(&admin, 422, "POST", &path, &named("new.static.k8s.io")).await,
        "reserved",
    );

    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    must(&admin, 200, "PATCH", &format!("{path}/{NAME}"), &labels).await;
}
