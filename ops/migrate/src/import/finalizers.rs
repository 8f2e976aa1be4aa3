//! Decides on the finalizers whose controllers may end with the servers of the source. An object with such a finalizer could
//! never be deleted. In doubt, a finalizer stays and is reported, because its controller may have something to clean up.

use api_objects::tree::{at, remove, str_at, strings_at};
use json_tree::Value;
use raft_store::Key;

use super::entries::{FINALIZER_KEPT, FINALIZER_REMOVED};
use super::findings::ImportFindings;
use super::inspection;
use super::survey::SourceSurvey;

const PATH: &str = "metadata.finalizers";

/// Their controllers run only in the servers of k3s and RKE2. The last is for in-tree volumes in kube-controller-manager.
const OF_SERVERS: [&str; 7] = [
    "svccontroller.k3s.cattle.io/daemonset",
    "svccontroller.rke2.cattle.io/daemonset",
    "wrangler.cattle.io/cisnetworkpolicy-node",
    "wrangler.cattle.io/managed-etcd-controller",
    "wrangler.cattle.io/managed-etcd-snapshots-controller",
    "wrangler.cattle.io/node",
    "kubernetes.io/pv-controller",
];

/// ServiceLB sets it, and so does the cloud-controller-manager of any cloud.
const OF_BALANCER: &str = "service.kubernetes.io/load-balancer-cleanup";

/// Whether the object has such a finalizer. The decision then needs the flags of the source.
pub(super) fn are_doubtful(key: &Key, tree: &Value) -> bool {
    strings_at(tree, PATH)
        .into_iter()
        .any(|finalizer| is_doubtful(key, finalizer))
}

/// Removes the finalizers whose controller ends. Returns whether the object has changed.
pub(super) fn release(
    survey: &SourceSurvey,
    key: &Key,
    tree: &mut Value,
    findings: &mut ImportFindings,
) -> bool {
    let all = strings_at(tree, PATH);
    let mut kept = Vec::new();

    for finalizer in all.iter().copied() {
        let ends = match finalizer {
            OF_BALANCER => survey.has_service_lb() && str_at(tree, "spec.loadBalancerClass").is_empty(),
            _ if is_of_chart(key, finalizer) => survey.has_helm_controller(),
            _ => OF_SERVERS.contains(&finalizer),
        };

        if is_doubtful(key, finalizer) {
            let entry = if ends { FINALIZER_REMOVED } else { FINALIZER_KEPT };
            findings.add(entry, &[finalizer], Some(&inspection::name(key)));
        }

        kept.extend((!ends).then(|| Value::from(finalizer)));
    }

    if kept.len() == all.len() {
        return false;
    }

    if kept.is_empty() {
        remove(tree, PATH);
    } else {
        tree["metadata"]["finalizers"] = kept.into();
    }

    true
}

/// Whether an API server would have removed the object when its last finalizer went.
pub(super) fn is_deleted(tree: &Value) -> bool {
    at(tree, "metadata.deletionTimestamp").is_some() && strings_at(tree, PATH).is_empty()
}

fn is_doubtful(key: &Key, finalizer: &str) -> bool {
    // Rancher and Harvester name their finalizers in the same way as k3s.
    let is_watched =
        matches!(&*key.resource, "nodes" | "services") || key.resource.ends_with(".k3s.cattle.io");

    let is_of_wrangler = is_watched && finalizer.starts_with("wrangler.");

    finalizer == OF_BALANCER
        || OF_SERVERS.contains(&finalizer)
        || is_of_wrangler
        || is_of_chart(key, finalizer)
}

fn is_of_chart(key: &Key, finalizer: &str) -> bool {
    key.resource.ends_with(".helm.cattle.io") && finalizer.starts_with("wrangler.")
}
