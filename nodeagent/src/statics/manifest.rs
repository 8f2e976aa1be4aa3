//! Turns the file of a static pod into the pod, with the defaults and the validation of the API server.

use std::fmt::Write as _;
use std::path::Path;

use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Pod;
use schema::decode::{YamlFileError, YamlNumbers, yaml_file};
use sha2::{Digest, Sha256};

use crate::model::spec;
use crate::options::PodRules;

/// Fields that refer to objects of the API, and what upstream's message calls the objects. Static pods may not have them,
/// because the node must be able to run them alone.
const REFERENCES: [(&str, &str); 14] = [
    ("secretRef", "secrets"),
    ("secretKeyRef", "secrets"),
    ("configMapRef", "configmaps"),
    ("configMapKeyRef", "configmaps"),
    ("configMap", "configmaps (via configmap volumes)"),
    ("secret", "secrets (via secret volumes)"),
    ("csi", "csidrivers (via CSI volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    ("ephemeral", "persistentvolumeclaims (via ephemeral volumes)"),
    ("azureFile", "secrets (via azureFile volumes)"),
    ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
    ("clusterTrustBundle", "clustertrustbundles"),
    ("podCertificate", "podcertificates"),
];

/// A static pod, and what was ignored in its file.
#[derive(Debug)]
pub struct StaticPodManifest {
    pub pod: Pod,
    pub ignored: Vec<String>,
}

/// Reads the pod from the text of the file `source`. Its uid is a hash of the content, the path and the node.
pub fn read(
    rules: PodRules,
    text: &[u8],
    source: &Path,
    node: &str,
    now: Timestamp,
) -> Result<StaticPodManifest, String> {
    let schema = schema::kind("", "v1", "Pod").expect("a built-in kind");
    let (mut tree, mut ignored) = schema::decode::yaml(text).map_err(|error| error.to_string())?;

    // The kubelet runs the first pod of such a file, so this is no reason to refuse it.
    if let Err(YamlFileError::SecondDocument { line }) =
        yaml_file(&String::from_utf8_lossy(text), YamlNumbers::Resolved)
    {
        ignored.push(format!("the document from line {line} on"));
    }

    if tree["apiVersion"] != "v1" || tree["kind"] != "Pod" {
        return Err("it describes no pod: apiVersion must be v1 and kind must be Pod".to_owned());
    }

    let unknown = schema::decode::conform(schema, &mut tree).map_err(|error| error.to_string())?;
    ignored.extend(unknown.iter().map(|path| format!("unknown field {path:?}")));
    let name = tree["metadata"]["name"].as_str().filter(|name| !name.is_empty());
    let name = name.ok_or("invalid pod: name is needed for the pod")?.to_owned();
    let uid = hash(&tree, source, node);
    schema::default::built_in(schema, &mut tree);
    (rules.default)(&mut tree);

    complete(
        &mut tree,
        &format!("{name}-{}", node.to_lowercase()),
        &uid,
        node,
        now,
    );

    (rules.validate)(&tree).map_err(|errors| format!("invalid pod: {errors}"))?;

    if let Some(kind) = reference(&tree["spec"]) {
        return Err(format!("static pods may not reference {kind}"));
    }

    let pod = ::controller_runtime::client::decode(&tree.to_string()).map_err(|error| error.to_string())?;
    Ok(StaticPodManifest { pod, ignored })
}

/// Adds what upstream's kubelet adds to each static pod.
fn complete(tree: &mut Value, name: &str, uid: &str, node: &str, now: Timestamp) {
    let metadata = &mut tree["metadata"];
    metadata["name"] = json!(name);
    metadata["uid"] = json!(uid);

    if metadata["namespace"].as_str().unwrap_or_default().is_empty() {
        metadata["namespace"] = json!("default");
    }

    metadata["annotations"][spec::HASH] = json!(uid);
    metadata["annotations"][spec::SOURCE] = json!("file");
    metadata["annotations"]["kubernetes.io/config.seen"] = json!(now.to_string());
    tree["spec"]["nodeName"] = json!(node);
    let any = json!({ "operator": "Exists", "effect": "NoExecute" });

    match tree["spec"]["tolerations"].as_array_mut() {
        Some(tolerations) if tolerations.contains(&any) => {}
        Some(tolerations) => tolerations.push(any),
        None => tree["spec"]["tolerations"] = json!([any]),
    }

    if let Some(object) = tree.as_object_mut() {
        object.remove("status");
    }
}

fn hash(tree: &Value, source: &Path, node: &str) -> String {
    let text = format!("{tree}\nhost:{node}\nfile:{}", source.display());

    Sha256::digest(text)
        .iter()
        .take(16)
        .fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
}

/// Returns the kind of an object that the pod refers to.
fn reference(spec: &Value) -> Option<&'static str> {
    let is_given = |value: &Value| match value {
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        _ => false,
    };

    let named = [
        ("serviceAccountName", "serviceaccounts"),
        ("imagePullSecrets", "secrets"),
        ("resourceClaims", "resourceclaims"),
    ];

    if let Some((_, kind)) = named.into_iter().find(|(field, _)| is_given(&spec[field])) {
        return Some(kind);
    }

    let lists = ["initContainers", "containers"]
        .into_iter()
        .filter_map(|list| spec[list].as_array());

    let environments = lists
        .flatten()
        .flat_map(|container| [&container["env"], &container["envFrom"]]);

    environments.chain([&spec["volumes"]]).find_map(nested)
}

fn nested(value: &Value) -> Option<&'static str> {
    match value {
        Value::Array(items) => items.iter().find_map(nested),
        Value::Object(fields) => {
            let known = |name: &str| REFERENCES.iter().find(|(field, _)| *field == name);

            let own = fields
                .iter()
                .filter(|(_, value)| value.is_object())
                .find_map(|(name, _)| known(name));

            own.map(|(_, kind)| *kind)
                .or_else(|| fields.values().find_map(nested))
        }
        _ => None,
    }
}

/// The rules of the real API server.
#[cfg(test)]
pub(super) const API_RULES: PodRules = PodRules {
    default: |pod| {
        kinds::strategy("", "v1", "pods")
            .expect("a built-in kind")
            .default(pod)
    },
    validate: |pod| {
        let errors = kinds::strategy("", "v1", "pods")
            .expect("a built-in kind")
            .validate(pod);

        if errors.is_empty() {
            Ok(())
        } else {
            Err(kinds::field::summary(&errors))
        }
    },
};

#[cfg(test)]
mod tests {
    use super::*;

    fn read(spec: &str) -> Result<StaticPodManifest, String> {
        let text = format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: web}}\nspec: {spec}\n");

        super::read(
            API_RULES,
            text.as_bytes(),
            Path::new("/etc/pods/web.yaml"),
            "node-1",
            Timestamp::UNIX_EPOCH,
        )
    }

    #[test]
    fn a_static_pod_is_complete_without_the_api_server() {
        let pod = read("{containers: [{name: a, image: 'box:1'}]}")
            .expect("valid")
            .pod;

        assert_eq!(
            (spec::name(&pod), spec::namespace(&pod)),
            ("web-node-1", "default")
        );

        assert_eq!(spec::uid(&pod).len(), 32);
        assert_eq!(spec::annotation(&pod, spec::HASH), Some(spec::uid(&pod)));
        assert!(spec::is_static(&pod));
        let given = spec::spec(&pod);
        assert_eq!(given.restart_policy.as_deref(), Some("Always"));
        assert_eq!(given.termination_grace_period_seconds, Some(30));

        assert_eq!(
            given.containers[0].termination_message_path.as_deref(),
            Some("/dev/termination-log")
        );

        let tolerations = given.tolerations.as_deref().unwrap_or_default();

        assert!(
            tolerations
                .iter()
                .any(|toleration| toleration.effect.as_deref() == Some("NoExecute"))
        );

        let other = read("{containers: [{name: a, image: 'box:2'}]}")
            .expect("valid")
            .pod;

        assert_ne!(spec::uid(&pod), spec::uid(&other));
    }

    #[test]
    fn invalid_files_are_refused_with_the_reason() {
        let check = |spec: &str, expected: &str| {
            let found = read(spec).map(|manifest| manifest.ignored.join(", "));
            assert_eq!(found.unwrap_or_else(|error| error), expected, "{spec}");
        };

        check("{containers: []}", "invalid pod: spec.containers: Required value");
        let with = |fields: &str| format!("{{containers: [{{name: a, image: b}}], {fields}}}");
        check(&with("color: red"), "unknown field \"spec.color\"");

        check(
            &with("serviceAccountName: x"),
            "static pods may not reference serviceaccounts",
        );

        check(
            &with("volumes: [{name: v, secret: {secretName: x}}]"),
            "static pods may not reference secrets (via secret volumes)",
        );

        check(
            "{containers: [{name: a, image: b, envFrom: [{configMapRef: {name: x}}]}]}",
            "static pods may not reference configmaps",
        );

        check(
            &with("volumes: [{name: v, hostPath: {path: /secret}}], nodeSelector: {secret: x}"),
            "",
        );

        let text = b"apiVersion: apps/v1\nkind: Deployment\n";

        let refused =
            super::read(API_RULES, text, Path::new("/x"), "n", Timestamp::UNIX_EPOCH).expect_err("no pod");

        assert!(refused.contains("kind must be Pod"), "{refused}");
    }
}
