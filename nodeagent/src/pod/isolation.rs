//! How a pod is separated from the node: the handler of its runtime class, and its user namespace.
//!
//! Upstream: `pkg/kubelet/runtimeclass`, `pkg/kubelet/userns`.

use std::path::Path;

use ::controller_runtime::ResourceType;
use ::controller_runtime::failure::is_not_found;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;

use super::user_ids;
use crate::container::isolation::PodIsolation;
use crate::context::AgentContext;
use crate::model::observed::RuntimePod;
use crate::model::spec;
use crate::request;

/// The file with the handler of the pod's runtime class, in its directory.
const HANDLER_FILE: &str = "runtime-handler";

/// Returns the isolation of a pod, or the reason why the node cannot provide it.
pub async fn of(context: &AgentContext, pod: &Pod, observed: &RuntimePod) -> Result<PodIsolation, String> {
    let handler = handler(context, pod, observed).await?;

    let (namespaces, recursive_read_only) = {
        let support = context.support.read();

        (
            support.user_namespaces(&handler),
            support.recursive_read_only(&handler),
        )
    };

    let first_user = match spec::spec(pod).host_users {
        Some(false) if !namespaces => return Err(unsupported(&handler)),
        Some(false) => {
            let pods = context.options.pods_dir.join("pods");
            let first = user_ids::assign(Path::new("/etc"), &pods, spec::uid(pod));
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

#[cfg(test)]
mod tests {
    use super::*;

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
