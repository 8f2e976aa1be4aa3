//! Moves the pods of a host to others before its containers stop, as `kubectl drain` does, so that Services lose no request.

use std::time::Duration;

use k8s::k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{DeleteParams, EvictParams, ListParams};
use kube::{Api, Client, ResourceExt as _};
use tokio::time::Instant;

use super::hosts;
use super::layout::{Cluster, Host, Role};
use super::settings::Settings;
use crate::compose::{Administration, run};
use crate::failure::{Code, Failure, Step, with_causes};

/// Pause between two looks at the remaining pods.
const PAUSE: Duration = Duration::from_millis(200);

/// Closes a node for new pods and evicts those that it has, except those of DaemonSets. Disruption budgets are respected.
///
/// # Errors
/// The API does not answer, or pods remain after `within`.
pub fn drain(host: &Host, within: Duration) -> Result<(), Failure> {
    run(async {
        let client = client(host.cluster())?;
        let nodes = Api::<Node>::all(client.clone());
        match nodes.cordon(&host.name).await {
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
            cordoned => cordoned.step(&format!("cannot close {} for new pods", host.name))?,
        };
        let deadline = Instant::now() + within;
        loop {
            let left = evict(&client, &host.name).await?;
            if left.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(Failure::new(Code::TimedOut, format!("{} still has pods", host.name))
                    .why(format!("not ended within {within:?}: {}", left.join(", ")))
                    .fix(format!("let it accept pods again: kubectl uncordon {}", host.name)));
            }
            tokio::time::sleep(PAUSE).await;
        }
    })
}

/// Evicts the pods of a node that are not ending yet. Returns those that remain.
async fn evict(client: &Client, node: &str) -> Result<Vec<String>, Failure> {
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let pods = Api::<Pod>::all(client.clone()).list(&on_node).await;
    let mut left = Vec::new();
    for pod in pods.step("cannot list the pods")?.items.into_iter().filter(moves) {
        let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
        if pod.metadata.deletion_timestamp.is_none() {
            let evicted = Api::<Pod>::namespaced(client.clone(), &namespace)
                .evict(&name, &EvictParams::default())
                .await;
            match evicted {
                Ok(_) => {}
                // A disruption budget does not allow it now, or the pod has just ended.
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409 | 429) => {}
                Err(error) => {
                    return Err(Failure::new(Code::Other, format!("cannot evict {namespace}/{name}"))
                        .why(with_causes(&error)));
                }
            }
        }
        left.push(format!("{namespace}/{name}"));
    }
    Ok(left)
}

/// Whether another node can run the pod instead. Those of DaemonSets belong to their node.
fn moves(pod: &Pod) -> bool {
    let is_daemon = pod.owner_references().iter().any(|owner| owner.kind == "DaemonSet");
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    !is_daemon && !matches!(phase, Some("Succeeded" | "Failed"))
}

/// Lets a node accept pods again.
///
/// # Errors
/// The API does not answer.
pub fn uncordon(host: &Host) -> Result<(), Failure> {
    run(async {
        let client = client(host.cluster())?;
        let opened = Api::<Node>::all(client).uncordon(&host.name).await;
        opened.map(drop).step(&format!("cannot let {} accept pods", host.name))
    })
}

/// Deletes the Node object. A missing one is not an error.
///
/// # Errors
/// The API does not answer.
pub fn forget(host: &Host) -> Result<(), Failure> {
    run(async {
        let client = client(host.cluster())?;
        match Api::<Node>::all(client).delete(&host.name, &DeleteParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            deleted => deleted.map(drop).step(&format!("cannot delete the node {}", host.name)),
        }
    })
}

/// A client with the permissions of the administrator, through the load balancer. Must be called in a runtime.
fn client(cluster: &Cluster) -> Result<Client, Failure> {
    let settings = Settings::read(cluster)?;
    let address = format!("127.0.0.1:{}", settings.selected_port.unwrap_or(settings.api_port));
    let keys = |host: &Host| host.dir().join("server");
    let servers = hosts(cluster).into_iter().filter(|host| host.role == Role::Server);
    let known = servers.map(|host| keys(&host)).find(|dir| dir.join("pki/admin.crt").exists());
    let dir = known.unwrap_or_else(|| keys(&cluster.server()));
    Ok(Administration::read(&dir, vec![address])?.client())
}
