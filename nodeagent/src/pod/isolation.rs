//! How a pod is separated from the node: the handler of its runtime class, and its user namespace.
//!
//! Upstream: `pkg/kubelet/runtimeclass`, `pkg/kubelet/userns`.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;

use ::controller_runtime::ResourceType;
use ::controller_runtime::failure::is_not_found;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;

use crate::container::isolation::PodIsolation;
use crate::container::security::IDS_PER_POD;
use crate::context::AgentContext;
use crate::model::observed::RuntimePod;
use crate::model::spec;
use crate::request;

/// The file with the ids of a pod, in its directory. Name and content are upstream's, so that a node can be taken over.
const FILE: &str = "userns";
/// The file with the handler of the pod's runtime class, in its directory.
const HANDLER_FILE: &str = "runtime-handler";
/// Only one pod at a time gets ids, so that two pods never get the same.
static ASSIGNING: Mutex<()> = Mutex::new(());

/// Returns the isolation of a pod, or the reason why the node cannot provide it.
pub async fn of(context: &AgentContext, pod: &Pod, observed: &RuntimePod) -> Result<PodIsolation, String> {
    let handler = handler(context, pod, observed).await?;

    let (namespaces, recursive_read_only) = {
        let support = context.support.read().expect("no panic while held");

        (
            support.user_namespaces(&handler),
            support.recursive_read_only(&handler),
        )
    };

    let first_user = match spec::spec(pod).host_users {
        Some(false) if !namespaces => return Err(unsupported(&handler)),
        Some(false) => {
            let pods = context.options.pods_dir.join("pods");
            let first = assign(&pods, spec::uid(pod));
            Some(first.map_err(|error| format!("cannot assign user ids to the pod: {error}"))?)
        }
        _ => None,
    };

    Ok(PodIsolation {
        handler,
        first_user,
        recursive_read_only,
        is_pause_confined: false,
    })
}

fn unsupported(handler: &str) -> String {
    let who = match handler {
        "" => "runtime".to_owned(),
        handler => format!("RuntimeClass handler {handler:?}"),
    };

    format!("can't set `spec.hostUsers: false`, {who} does not support user namespaces")
}

/// Returns the handler of the pod's runtime class; that of the runtime has an empty name. A pod keeps its handler once it has
/// a container, and then restarts without the API server. Until then, users can replace a wrong class.
pub async fn handler(context: &AgentContext, pod: &Pod, observed: &RuntimePod) -> Result<String, String> {
    let Some(name) = spec::spec(pod)
        .runtime_class_name
        .as_deref()
        .filter(|name| !name.is_empty())
    else {
        return Ok(String::new());
    };

    let file = context.options.pod_dir(spec::uid(pod)).join(HANDLER_FILE);

    // The line break shows that the file is complete.
    let recorded = std::fs::read_to_string(&file).unwrap_or_default();

    if let Some(handler) = recorded
        .strip_suffix('\n')
        .filter(|_| !observed.containers.is_empty())
    {
        return Ok(handler.to_owned());
    }

    let client = context.objects.client();
    let classes = ResourceType::of::<RuntimeClass>();
    let class = request::within(request::SHORT, client.get::<RuntimeClass>(&classes, "", name)).await;

    let handler = class
        .map(|class| class.handler)
        .map_err(|error| match is_not_found(&error) {
            true => format!("runtimeclass.node.k8s.io {name:?} not found"),
            false => format!("failed to lookup RuntimeClass {name}: {error}"),
        })?;

    if let Err(error) = std::fs::write(&file, format!("{handler}\n")) {
        tracing::warn!(file = %file.display(), %error, "failed to record the runtime handler of a pod");
    }

    Ok(handler)
}

/// Returns the first of the ids of the node that a pod's user namespace uses. `pods` contains the directories of all pods.
/// The ids of a pod never change, because files of its volumes may belong to them.
fn assign(pods: &Path, uid: &str) -> std::io::Result<u32> {
    let _one = ASSIGNING
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner);

    if let Some(first) = assigned(&pods.join(uid)) {
        return Ok(first);
    }

    let others = std::fs::read_dir(pods)?.flatten();
    let used: BTreeSet<u32> = others.filter_map(|entry| assigned(&entry.path())).collect();

    // The first range belongs to the users of the node.
    let mut free = (1..=u32::MAX / IDS_PER_POD).map(|range| range * IDS_PER_POD);
    let first = free.find(|first| !used.contains(first));
    let first = first.ok_or_else(|| std::io::Error::other("all user ids are in use"))?;
    let mapping = json!([{ "hostId": first, "containerId": 0, "length": IDS_PER_POD }]);
    let text = json!({ "uidMappings": mapping, "gidMappings": mapping }).to_string();

    durable::write(&pods.join(uid).join(FILE), durable::PUBLIC, text)?;

    Ok(first)
}

fn assigned(pod_dir: &Path) -> Option<u32> {
    let text = std::fs::read_to_string(pod_dir.join(FILE)).ok()?;
    let known: Value = serde_json::from_str(&text).ok()?;
    u32::try_from(known["uidMappings"][0]["hostId"].as_u64()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pod_has_ids_of_its_own_that_never_change() {
        let pods = tempfile::tempdir().expect("a temporary directory");

        for uid in ["a", "b", "c"] {
            std::fs::create_dir(pods.path().join(uid)).expect("created");
        }

        let ids = |uid: &str| assign(pods.path(), uid).expect("ids");
        assert_eq!([ids("a"), ids("b"), ids("a")], [65_536, 131_072, 65_536]);
        std::fs::remove_dir_all(pods.path().join("a")).expect("removed");
        assert_eq!(ids("c"), 65_536, "the ids of a deleted pod are free");
        assert!(assign(pods.path(), "a").is_err(), "a pod without a directory");
    }

    #[test]
    fn the_reason_names_the_handler() {
        let end = "does not support user namespaces";

        assert_eq!(
            unsupported(""),
            format!("can't set `spec.hostUsers: false`, runtime {end}")
        );

        assert_eq!(
            unsupported("kata"),
            format!("can't set `spec.hostUsers: false`, RuntimeClass handler \"kata\" {end}")
        );
    }
}
