//! The rules for the objects in a copy of a cluster, which must not act on anything that belongs to the original.
//!
//! The function that makes a copy applies them to the objects of the backup, and the admission of a copy applies them to every
//! later write. Resources are named as in the store, such as `cronjobs.batch`.

use std::net::IpAddr;

use json_tree::Value;

use crate::datasets::Dataset;
use crate::directories::{PROVISIONER, annotation};
use crate::tree::{bool_at, list_at, list_at_mut, remove, set, str_at};

/// The setting that marks a cluster as a copy. Its value names the original.
pub const SETTING: &str = "copy-of";
/// The annotation of the namespace kube-system with the uid that it has in the original. It outlasts the setting.
pub const COPIED_FROM: &str = "kontiki.local/copied-from";
/// The annotation that exempts an object, or all objects of a namespace, from these rules. Its value is `true`.
pub const ALLOW: &str = "kontiki.local/allow-in-copy";

/// The class of the built-in load balancer. Cloud controllers and MetalLB leave its Services alone.
const BALANCER_CLASS: &str = "kontiki.local/load-balancer";

/// The fields of a pod's volume that name no storage outside the cluster.
const OWN_VOLUME_FIELDS: [&str; 9] = [
    "name",
    "configMap",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// The probes and hooks of a container.
const HANDLERS: [&str; 5] = [
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle.postStart",
    "lifecycle.preStop",
];

/// The change of a Service that had another load balancer.
pub const GETS_OWN_BALANCER: &str = "gets its addresses from the built-in load balancer";

/// Whether an object has the annotation [`ALLOW`].
pub fn is_allowed(object: &Value) -> bool {
    annotation(object, ALLOW) == Some("true")
}

/// Changes an object so that it has no effect outside the cluster. Returns each change as the predicate of a sentence.
pub fn confine(resource: &str, object: &mut Value) -> Vec<String> {
    match resource {
        "cronjobs.batch" if bool_at(object, "spec.suspend") != Some(true) => {
            set(object, "spec.suspend", true);
            vec!["is suspended".to_owned()]
        }
        "services" => confine_service(object),
        "storageclasses.storage.k8s.io" => confine_class(object).into_iter().collect::<Vec<_>>(),
        "endpoints" | "endpointslices.discovery.k8s.io" => {
            confine_endpoints(object).into_iter().collect::<Vec<_>>()
        }
        _ => Vec::new(),
    }
}

/// Why a copy cannot have an object, as the predicate of a sentence.
pub fn refusal(resource: &str, object: &Value) -> Option<String> {
    let why = match resource {
        "configmaps" if str_at(object, "metadata.namespace") == "kube-system" => {
            match str_at(object, "metadata.name") {
                "kontiki-backup" => "is a schedule of backups",
                "load-balancer" => "is a pool of addresses for load balancers",
                _ => return None,
            }
        }
        "persistentvolumes" if Dataset::of(object).is_none() => "is not a built-in volume",
        "pods" => return refusal_of_pod(object),
        "volumeattachments.storage.k8s.io" => "attaches a volume of a storage driver",
        "volumesnapshotcontents.snapshot.storage.k8s.io"
        | "volumegroupsnapshotcontents.groupsnapshot.storage.k8s.io" => "is a snapshot of a storage driver",
        _ => return None,
    };

    Some(why.to_owned())
}

/// A pod in the network of its host can announce addresses, and no rule for the traffic of pods applies to it.
fn refusal_of_pod(pod: &Value) -> Option<String> {
    // A static pod runs whether or not the API server accepts its mirror.
    if annotation(pod, "kubernetes.io/config.mirror").is_some() {
        return None;
    }

    if bool_at(pod, "spec.hostNetwork") == Some(true) {
        return Some("uses the network of its host".to_owned());
    }

    // Agents for maintenance enter the network of the host through its processes.
    if bool_at(pod, "spec.hostPID") == Some(true) {
        return Some("shares the processes of its host".to_owned());
    }

    if let Some(host) = other_host(pod) {
        return Some(format!("has a probe or hook for the host {host}"));
    }

    let mut fields = list_at(pod, "spec.volumes")
        .iter()
        .filter_map(Value::as_object)
        .flatten();

    let (source, _) =
        fields.find(|(name, value)| !value.is_null() && !OWN_VOLUME_FIELDS.contains(&name.as_str()))?;

    Some(format!("mounts a volume of the type {}", source.as_str()))
}

/// The first host that a probe or a hook names. The node sends these requests, so no rule for the traffic of pods applies.
fn other_host(pod: &Value) -> Option<&str> {
    let containers = list_at(pod, "spec.initContainers")
        .iter()
        .chain(list_at(pod, "spec.containers"));

    for container in containers {
        for handler in HANDLERS {
            for action in ["httpGet", "tcpSocket"] {
                let host = str_at(container, &format!("{handler}.{action}.host"));

                if !is_own_host(host) {
                    return Some(host);
                }
            }
        }
    }

    None
}

/// Without a host, the request goes to the pod.
fn is_own_host(host: &str) -> bool {
    let is_local = |address: IpAddr| address.is_loopback() || address.is_unspecified();
    host.is_empty() || host == "localhost" || host.parse().is_ok_and(is_local)
}

fn confine_service(service: &mut Value) -> Vec<String> {
    let mut changes = Vec::new();

    if !list_at(service, "spec.externalIPs").is_empty() {
        remove(service, "spec.externalIPs");

        if str_at(service, "spec.type") == "ClusterIP" {
            // The field is valid only for a Service that is reached from outside.
            remove(service, "spec.externalTrafficPolicy");
        }

        changes.push("has no externalIPs".to_owned());
    }

    if str_at(service, "spec.type") == "LoadBalancer"
        && str_at(service, "spec.loadBalancerClass") != BALANCER_CLASS
    {
        set(service, "spec.loadBalancerClass", BALANCER_CLASS);
        changes.push(GETS_OWN_BALANCER.to_owned());
    }

    changes
}

fn confine_class(class: &mut Value) -> Option<String> {
    let provisioner = str_at(class, "provisioner").to_owned();

    if provisioner == PROVISIONER {
        return None;
    }

    set(class, "provisioner", PROVISIONER);
    set(class, "volumeBindingMode", "WaitForFirstConsumer");

    for field in ["parameters", "mountOptions", "allowedTopologies"] {
        remove(class, field);
    }

    Some(format!(
        "provides built-in volumes instead of those of {provisioner}"
    ))
}

/// Keeps the addresses of pods and nodes. Those of the API servers have no reference.
fn confine_endpoints(object: &mut Value) -> Option<String> {
    if (
        str_at(object, "metadata.namespace"),
        str_at(object, "metadata.name"),
    ) == ("default", "kubernetes")
    {
        return None;
    }

    let mut removed = 0;

    let mut filter = |owner: &mut Value, field: &str| {
        let Some(list) = owner.get_mut(field).and_then(Value::as_array_mut) else {
            return;
        };

        let before = list.len();
        list.retain(|one| matches!(str_at(one, "targetRef.kind"), "Pod" | "Node"));
        removed += before - list.len();
    };

    filter(object, "endpoints");

    for subset in list_at_mut(object, "subsets") {
        filter(subset, "addresses");
        filter(subset, "notReadyAddresses");
    }

    if removed == 0 {
        return None;
    }

    // A subset without addresses is invalid.
    if let Some(subsets) = object.get_mut("subsets").and_then(Value::as_array_mut) {
        subsets.retain(|one| list_at(one, "addresses").len() + list_at(one, "notReadyAddresses").len() > 0);
    }

    Some("has no addresses outside the cluster".to_owned())
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_pod_whose_node_would_call_another_host_is_refused() {
        let probe = |host: &str| json!({"readinessProbe": {"tcpSocket": {"host": host, "port": 80}}});
        let hook = json!({"lifecycle": {"preStop": {"httpGet": {"host": "lb.example", "path": "/drain"}}}});

        for (list, container, host) in [
            ("containers", hook, Some("lb.example")),
            ("initContainers", probe("192.0.2.1"), Some("192.0.2.1")),
            ("containers", probe("127.0.0.1"), None),
            ("containers", probe(""), None),
        ] {
            let mut pod = json!({});
            pod["spec"][list] = json!([container]);

            let expected = host.map(|host| format!("has a probe or hook for the host {host}"));
            assert_eq!(refusal("pods", &pod), expected);
        }
    }
}
