//! The steps of pod admission that depend only on the pod and the objects it refers to.
//!
//! The caller looks up the service account and the priority class, and passes the random suffix of the token
//! volume. An `Err` is the text of a 403 response after `pods "name" is forbidden: `.
//!
//! Upstream: `plugin/pkg/admission/serviceaccount`, `plugin/pkg/admission/priority`, `plugin/pkg/admission/runtimeclass`.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use api_objects::pod_resources::quantities::resources_at;
use json_tree::{Map, Value, json};

use super::containers::each;
use super::validate::annotations::MIRROR;
use crate::field::quote;
use crate::meta::annotation;
use crate::tree::{at, at_mut, bool_at, int_at, list_at, list_at_mut, set, str_at};

/// Mount path of the service account's token.
pub(crate) const TOKEN_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Name of the token volume without the random suffix.
pub(crate) const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";

/// Validity of the token: one hour, plus seven seconds that distinguish it from a token that a client
/// requested.
const TOKEN_SECONDS: i64 = 3607;

/// The default of both [`TolerationSeconds`].
const TOLERATION_SECONDS: i64 = 300;

/// The number of seconds for which a pod stays on a node, unless it has tolerations of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TolerationSeconds {
    /// While the node reports that it is not ready.
    pub not_ready: i64,
    /// While the node does not report.
    pub unreachable: i64,
}

impl Default for TolerationSeconds {
    fn default() -> Self {
        Self {
            not_ready: TOLERATION_SECONDS,
            unreachable: TOLERATION_SECONDS,
        }
    }
}

/// Whether this is a mirror pod, which represents a static pod of a node. Admission does not change mirror
/// pods.
pub fn is_mirror(pod: &Value) -> bool {
    annotation(pod, MIRROR).is_some()
}

/// Returns the name of the pod's service account, and sets it to `default` if it is missing.
pub fn service_account_name(pod: &mut Value) -> String {
    if str_at(pod, "spec.serviceAccountName").is_empty() {
        set(pod, "spec.serviceAccountName", "default");
    }

    let name = str_at(pod, "spec.serviceAccountName").to_owned();

    if str_at(pod, "spec.serviceAccount") != name {
        set(pod, "spec.serviceAccount", name.clone());
    }

    name
}

/// Rejects mirror pods that refer to secrets or service accounts. Otherwise a node could gain access to them
/// by creating a mirror pod.
pub fn check_mirror(pod: &Value) -> Result<(), &'static str> {
    if !str_at(pod, "spec.serviceAccountName").is_empty() {
        return Err("a mirror pod may not reference service accounts");
    }

    if names_secrets(pod) {
        return Err("a mirror pod may not reference secrets");
    }

    let projects_token = list_at(pod, "spec.volumes")
        .iter()
        .flat_map(|volume| list_at(volume, "projected.sources"))
        .any(|source| at(source, "serviceAccountToken").is_some());

    if projects_token {
        Err("a mirror pod may not use ServiceAccountToken volume projections")
    } else {
        Ok(())
    }
}

fn names_secrets(pod: &Value) -> bool {
    const OF_VOLUME: [&str; 10] = [
        "secret",
        "azureFile",
        "cephfs.secretRef",
        "cinder.secretRef",
        "csi.nodePublishSecretRef",
        "flexVolume.secretRef",
        "iscsi.secretRef",
        "rbd.secretRef",
        "scaleIO.secretRef",
        "storageos.secretRef",
    ];

    let by_volume = |volume: &Value| {
        OF_VOLUME.iter().any(|name| at(volume, name).is_some())
            || list_at(volume, "projected.sources")
                .iter()
                .any(|source| at(source, "secret").is_some())
    };

    let spec = at(pod, "spec").unwrap_or(&Value::Null);

    !list_at(spec, "imagePullSecrets").is_empty()
        || list_at(spec, "volumes").iter().any(by_volume)
        || each(spec).any(|container| {
            list_at(container, "env")
                .iter()
                .any(|variable| at(variable, "valueFrom.secretKeyRef").is_some())
                || list_at(container, "envFrom")
                    .iter()
                    .any(|source| at(source, "secretRef").is_some())
        })
}

/// Adds the token of the service account to every container, and its pull secrets to the pod.
pub fn apply_service_account(pod: &mut Value, account: &Value, suffix: &str) {
    let automount = bool_at(pod, "spec.automountServiceAccountToken")
        .or_else(|| bool_at(account, "automountServiceAccountToken"))
        .unwrap_or(true);

    if automount {
        mount_token(pod, suffix);
    }

    let secrets = list_at(account, "imagePullSecrets");

    if list_at(pod, "spec.imagePullSecrets").is_empty() && !secrets.is_empty() {
        let names: Vec<Value> = secrets
            .iter()
            .map(|secret| json!({"name": str_at(secret, "name")}))
            .collect();

        set(pod, "spec.imagePullSecrets", names);
    }
}

fn mount_token(pod: &mut Value, suffix: &str) {
    let existing = list_at(pod, "spec.volumes")
        .iter()
        .map(|volume| str_at(volume, "name"))
        .find(|name| name.starts_with(TOKEN_VOLUME_PREFIX))
        .map(str::to_owned);

    let is_new = existing.is_none();
    let name = existing.unwrap_or_else(|| format!("{TOKEN_VOLUME_PREFIX}{suffix}"));
    let mount = json!({"name": name, "readOnly": true, "mountPath": TOKEN_MOUNT_PATH});
    let mut mounted = false;

    for list in ["spec.initContainers", "spec.containers"] {
        for container in list_at_mut(pod, list) {
            let taken = list_at(container, "volumeMounts")
                .iter()
                .any(|mount| str_at(mount, "mountPath") == TOKEN_MOUNT_PATH);

            if !taken {
                push(container, "volumeMounts", mount.clone());
                mounted = true;
            }
        }
    }

    if is_new && mounted {
        push(pod, "spec.volumes", token_volume(&name));
    }
}

fn token_volume(name: &str) -> Value {
    static SOURCE: LazyLock<Value> = LazyLock::new(|| {
        with_text(&json!({"defaultMode": 0o644, "sources": [
            {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [
                {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
            ]}},
        ]}))
    });

    let mut volume = json!({"name": name});
    volume["projected"] = SOURCE.clone();
    volume
}

/// Prepares a map that many pods share, so that it is printed by copying its text.
fn with_text(map: &Value) -> Value {
    let mut text = Vec::new();
    map.write(&mut text);
    Map::from_text(text.into()).into()
}

/// Rejects secrets that the service account does not list, if the account enforces mountable secrets.
pub fn check_mountable_secrets(pod: &Value, account: &Value) -> Result<(), String> {
    if !enforces_mountable_secrets(account) {
        return Ok(());
    }

    let name = str_at(account, "metadata.name");

    let names = |list: &str| -> BTreeSet<&str> {
        list_at(account, list)
            .iter()
            .map(|secret| str_at(secret, "name"))
            .collect()
    };

    let mountable = names("secrets");

    for volume in list_at(pod, "spec.volumes")
        .iter()
        .filter_map(|volume| at(volume, "secret"))
    {
        let secret = str_at(volume, "secretName");

        if !mountable.contains(secret) {
            return Err(format!(
                "volume with secret.secretName=\"{secret}\" is not allowed because service account {name} does not reference that secret"
            ));
        }
    }

    for (list, noun) in [
        ("spec.initContainers", "init container"),
        ("spec.containers", "container"),
    ] {
        check_container_secrets(list_at(pod, list), noun, &mountable, name)?;
    }

    let pullable = names("imagePullSecrets");

    for (index, secret) in list_at(pod, "spec.imagePullSecrets").iter().enumerate() {
        let secret = str_at(secret, "name");

        if !pullable.contains(secret) {
            return Err(format!(
                "imagePullSecrets[{index}].name=\"{secret}\" is not allowed because service account {name} does not reference that imagePullSecret"
            ));
        }
    }

    Ok(())
}

/// Like [`check_mountable_secrets`], for ephemeral containers that are added to a running pod.
pub fn check_ephemeral_secrets(pod: &Value, account: &Value) -> Result<(), String> {
    if !enforces_mountable_secrets(account) {
        return Ok(());
    }

    let mountable = list_at(account, "secrets")
        .iter()
        .map(|secret| str_at(secret, "name"))
        .collect();

    let containers = list_at(pod, "spec.ephemeralContainers");

    check_container_secrets(
        containers,
        "ephemeral container",
        &mountable,
        str_at(account, "metadata.name"),
    )
}

fn enforces_mountable_secrets(account: &Value) -> bool {
    annotation(account, "kubernetes.io/enforce-mountable-secrets")
        .is_some_and(|value| matches!(value, "1" | "t" | "T" | "true" | "TRUE" | "True"))
}

fn check_container_secrets(
    containers: &[Value],
    noun: &str,
    mountable: &BTreeSet<&str>,
    account: &str,
) -> Result<(), String> {
    for container in containers {
        let name = str_at(container, "name");

        for variable in list_at(container, "env") {
            let Some(reference) = at(variable, "valueFrom.secretKeyRef") else {
                continue;
            };

            let variable = str_at(variable, "name");
            let secret = str_at(reference, "name");

            if !mountable.contains(secret) {
                return Err(format!(
                    "{noun} {name} with envVar {variable} referencing secret.secretName=\"{secret}\" is not allowed because service account {account} does not reference that secret"
                ));
            }
        }

        for source in list_at(container, "envFrom")
            .iter()
            .filter_map(|source| at(source, "secretRef"))
        {
            let secret = str_at(source, "name");

            if !mountable.contains(secret) {
                return Err(format!(
                    "{noun} {name} with envFrom referencing secret.secretName=\"{secret}\" is not allowed because service account {account} does not reference that secret"
                ));
            }
        }
    }

    Ok(())
}

/// Adds tolerations that keep the pod on its node for a limited time while the node is not ready or
/// unreachable. Applies to creates and updates; existing tolerations are kept.
pub fn default_tolerations(pod: &mut Value, seconds: TolerationSeconds) {
    const TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

    static USUAL: LazyLock<[Value; 2]> = LazyLock::new(|| {
        TAINTS.map(|taint| {
            with_text(&json!({"key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": TOLERATION_SECONDS}))
        })
    });

    for ((taint, usual), seconds) in TAINTS
        .into_iter()
        .zip(&*USUAL)
        .zip([seconds.not_ready, seconds.unreachable])
    {
        let tolerates = list_at(pod, "spec.tolerations").iter().any(|toleration| {
            let key = str_at(toleration, "key");
            (key.is_empty() || key == taint) && matches!(str_at(toleration, "effect"), "" | "NoExecute")
        });

        if !tolerates {
            let mut toleration = usual.clone();

            if seconds != TOLERATION_SECONDS {
                toleration["tolerationSeconds"] = json!(seconds);
            }

            push(pod, "spec.tolerations", toleration);
        }
    }
}

/// Sets the priority of the pod from `class`, the PriorityClass that the pod names or else the global
/// default.
pub fn set_priority(pod: &mut Value, class: Option<&Value>) -> Result<(), String> {
    let computed = class.and_then(|class| int_at(class, "value")).unwrap_or(0);

    let policy = match class {
        Some(class) => str_at(class, "preemptionPolicy"),
        None => "PreemptLowerPriority",
    };

    if let Some(class) = class {
        set(pod, "spec.priorityClassName", str_at(class, "metadata.name"));
    }

    if let Some(given) = int_at(pod, "spec.priority").filter(|given| *given != computed) {
        return Err(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {computed} from the given PriorityClass name"
        ));
    }

    set(pod, "spec.priority", computed);

    if policy.is_empty() {
        return Ok(());
    }

    let given = str_at(pod, "spec.preemptionPolicy");

    if !given.is_empty() && given != policy {
        return Err(format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
        ));
    }

    set(pod, "spec.preemptionPolicy", policy);
    Ok(())
}

/// On update, keeps the values that admission has set if the client omits them.
pub fn keep_priority(new: &mut Value, old: &Value) {
    for name in ["spec.priority", "spec.preemptionPolicy"] {
        if let (None, Some(value)) = (at(new, name), at(old, name)) {
            set(new, name, value.clone());
        }
    }
}

/// Adds the overhead and the scheduling constraints of `class`, the RuntimeClass that the pod names, if any.
pub fn apply_runtime_class(pod: &mut Value, class: Option<&Value>) -> Result<(), String> {
    let Some(class) = class else { return Ok(()) };
    let overhead = at(class, "overhead.podFixed").cloned();
    let given = resources_at(pod, "spec.overhead");
    let differs = resources_at(class, "overhead.podFixed") != given;

    match &overhead {
        Some(_) if !given.is_empty() && differs => {
            return Err(
                "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead".to_owned(),
            );
        }
        Some(own) => set(pod, "spec.overhead", own.clone()),
        None => {}
    }

    let Some(scheduling) = at(class, "scheduling") else {
        return Ok(());
    };

    let selector = at(scheduling, "nodeSelector")
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();

    if !selector.is_empty() {
        let mut merged = at(pod, "spec.nodeSelector")
            .and_then(Value::as_object)
            .cloned()
            .unwrap_or_default();

        for (key, value) in selector {
            let conflict = merged.get(&key).is_some_and(|given| *given != value);

            if conflict {
                let given = merged[&key].as_str().unwrap_or("");
                let wanted = value.as_str().unwrap_or("");

                return Err(format!(
                    "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {wanted}; pod.spec.nodeSelector[{key}] = {given}"
                ));
            }

            merged.insert(key, value);
        }

        set(pod, "spec.nodeSelector", merged);
    }

    let all = [
        list_at(pod, "spec.tolerations"),
        list_at(scheduling, "tolerations"),
    ]
    .concat();

    if !all.is_empty() {
        set(pod, "spec.tolerations", without_redundant(&all));
    }

    Ok(())
}

/// Leaves out the tolerations that another one includes. Of equal ones, the first stays.
fn without_redundant(all: &[Value]) -> Vec<Value> {
    // Every pair is compared, so a list of unusual length stays as it is, without repetitions.
    const COMPARED_MAX: usize = 256;

    if all.len() > COMPARED_MAX {
        let mut seen = BTreeSet::new();

        return all
            .iter()
            .filter(|toleration| seen.insert(toleration.to_string()))
            .cloned()
            .collect();
    }

    let mut kept: Vec<Value> = Vec::new();

    for (index, toleration) in all.iter().enumerate() {
        let later = all[index + 1..].iter().filter(|other| *other != toleration);

        if !kept.iter().chain(later).any(|other| includes(other, toleration)) {
            kept.push(toleration.clone());
        }
    }

    kept
}

/// Whether `wide` tolerates all that `narrow` does, and for at least as long.
fn includes(wide: &Value, narrow: &Value) -> bool {
    let same = |field: &str| str_at(wide, field) == str_at(narrow, field);
    let is_any_value = str_at(wide, "operator") == "Exists";

    let is_same_value = matches!(str_at(wide, "operator"), "" | "Equal")
        && str_at(narrow, "operator") == "Equal"
        && same("value");

    let limit = int_at(wide, "tolerationSeconds").filter(|_| str_at(wide, "effect") == "NoExecute");

    wide == narrow
        || ((same("key") || (str_at(wide, "key").is_empty() && is_any_value))
            && (same("effect") || str_at(wide, "effect").is_empty())
            && limit.is_none_or(|limit| int_at(narrow, "tolerationSeconds").is_some_and(|own| own <= limit))
            && (is_any_value || is_same_value))
}

/// Rejects a valid pod with an overhead whose RuntimeClass defines none.
pub fn check_overhead(pod: &Value, class: Option<&Value>) -> Result<(), String> {
    let own = class.and_then(|class| at(class, "overhead.podFixed"));

    if at(pod, "spec.overhead").is_some() && own.is_none() {
        let text = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
        return Err(text.to_owned());
    }

    Ok(())
}

/// The container for a request for logs or exec. An `Err` is the text of a 400 response.
pub fn choose_container(pod: &Value, wanted: &str) -> Result<String, String> {
    let spec = at(pod, "spec").unwrap_or(&Value::Null);
    let name = str_at(pod, "metadata.name");

    if !wanted.is_empty() {
        let known = each(spec).any(|container| str_at(container, "name") == wanted);

        return if known {
            Ok(wanted.to_owned())
        } else {
            Err(format!("container {wanted} is not valid for pod {name}"))
        };
    }

    match list_at(spec, "containers") {
        [only] => Ok(str_at(only, "name").to_owned()),
        [] => Err(format!("a container name must be specified for pod {name}")),
        _ => {
            let names: Vec<&str> = each(spec).map(|container| str_at(container, "name")).collect();

            Err(format!(
                "a container name must be specified for pod {name}, choose one of: [{}]",
                names.join(" ")
            ))
        }
    }
}

/// The text of the 403 response for a pod whose service account does not exist.
pub fn missing_service_account(namespace: &str, name: &str) -> String {
    format!(
        "error looking up service account {namespace}/{name}: serviceaccount {} not found",
        quote(name)
    )
}

fn push(owner: &mut Value, list: &str, item: Value) {
    match at_mut(owner, list).and_then(Value::as_array_mut) {
        Some(items) => items.push(item),
        None => set(owner, list, vec![item]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_class_decides_about_preemption_and_an_update_keeps_what_it_omits() {
        let class = json!({"metadata": {"name": "c"}, "value": 5, "preemptionPolicy": "Never"});
        let mut pod = json!({"spec": {"preemptionPolicy": "PreemptLowerPriority"}});
        let refusal = set_priority(&mut pod, Some(&class)).unwrap_err();

        assert!(
            refusal.starts_with("the string value of PreemptionPolicy (PreemptLowerPriority) must not"),
            "{refusal}"
        );

        let mut new = json!({"spec": {}});
        let old = json!({"spec": {"priority": 5, "preemptionPolicy": "Never"}});
        keep_priority(&mut new, &old);
        assert_eq!(new, old);
    }

    #[test]
    fn a_mirror_pod_refers_to_no_secret_and_projects_no_token() {
        let projected = |source: Value| json!({"volumes": [{"projected": {"sources": [source]}}]});
        let secrets = Err("a mirror pod may not reference secrets");

        for (spec, expected) in [
            (json!({"volumes": [{"emptyDir": {}}]}), Ok(())),
            (json!({"imagePullSecrets": [{"name": "s"}]}), secrets),
            (
                json!({"initContainers": [{"envFrom": [{"secretRef": {"name": "s"}}]}]}),
                secrets,
            ),
            (projected(json!({"secret": {"name": "s"}})), secrets),
            (
                projected(json!({"serviceAccountToken": {"path": "t"}})),
                Err("a mirror pod may not use ServiceAccountToken volume projections"),
            ),
        ] {
            assert_eq!(check_mirror(&json!({"spec": spec})), expected, "{spec}");
        }
    }

    #[test]
    fn a_runtime_class_merges_tolerations_and_compares_the_overhead_by_amount() {
        let limited = |seconds: i64| json!({"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
        let other = json!({"key": "b", "operator": "Equal", "value": "x"});
        let class = json!({"overhead": {"podFixed": {"memory": "1Ki"}}, "scheduling": {"tolerations": [limited(60), other]}});
        let mut pod = json!({"spec": {"overhead": {"memory": "1024"}, "tolerations": [other, limited(5)]}});
        assert_eq!(apply_runtime_class(&mut pod, Some(&class)), Ok(()));

        assert_eq!(
            pod["spec"],
            json!({"overhead": {"memory": "1Ki"}, "tolerations": [other, limited(60)]})
        );
    }

    #[test]
    fn other_seconds_do_not_change_the_tolerations_of_later_pods() {
        let seconds_of = |seconds| {
            let mut pod = json!({"spec": {}});
            default_tolerations(&mut pod, seconds);

            list_at(&pod, "spec.tolerations")
                .iter()
                .map(|one| int_at(one, "tolerationSeconds"))
                .collect::<Vec<_>>()
        };

        assert_eq!(
            seconds_of(TolerationSeconds {
                not_ready: 300,
                unreachable: 20
            }),
            [Some(300), Some(20)]
        );

        assert_eq!(seconds_of(TolerationSeconds::default()), [Some(300), Some(300)]);
    }
}
