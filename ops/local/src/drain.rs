//! Moves the pods of a host to others before its containers stop, as `kubectl drain` does, so that Services lose no request.
//!
//! Upstream: `k8s.io/kubectl/pkg/drain`.

use std::time::Duration;

use command::failure::{Failure, FailureCode, FailureContext, with_causes};
use command::process::run;
use controller_runtime::client::PartialObject;
use controller_runtime::{
    Client, DeleteOptions, ObjectMetadata, ObjectPath, PatchKind, ResourceType, failure,
};
use json_tree::json;
use k8s::k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_cluster::administration::AdminAccess;
use kontiki_cluster::remains;
use tokio::time::Instant;
use values::command_line;

use crate::clusters::hosts;
use crate::layout::{ClusterLayout, HostLayout, LocalRole};
use crate::settings::LocalSettings;

/// Pause between two looks at the remaining pods.
const PAUSE: Duration = Duration::from_millis(200);

/// Closes a node for new pods and evicts those that it has, except those that belong to it. Disruption budgets are respected.
///
/// # Errors
/// The API does not answer, or pods remain after `within`.
pub fn drain(host: &HostLayout, within: Duration) -> Result<(), Failure> {
    run(async {
        let client = client(host.cluster())?;

        match cordon(&client, host, true).await {
            Err(error) if failure::is_not_found(&error) => return Ok(()),
            cordoned => cordoned.step(&format!("cannot close {} for new pods", host.name))?,
        };

        let deadline = Instant::now() + within;

        loop {
            let left = evict(&client, &host.name).await?;

            if left.is_empty() {
                return Ok(());
            }

            if Instant::now() > deadline {
                let command = command_line!("kubectl uncordon {}", host.name);
                return Err(
                    Failure::new(FailureCode::TimedOut, format!("{} still has pods", host.name))
                        .why(format!("not terminated within {within:?}: {}", left.join(", ")))
                        .fix(format!("let it accept pods again: {command}")),
                );
            }

            tokio::time::sleep(PAUSE).await;
        }
    })
}

/// Evicts the pods of a node that are not ending yet. Returns those that remain.
async fn evict(client: &Client, node: &str) -> Result<Vec<String>, Failure> {
    let resource = ResourceType::of::<Pod>();
    let active = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");

    let pods = client
        .list::<PartialObject>(&resource, "", &[("fieldSelector", &active)])
        .await;

    let mut left = Vec::new();

    for pod in pods
        .step("cannot list the pods")?
        .items
        .into_iter()
        .map(|pod| pod.metadata)
        .filter(moves)
    {
        let ObjectMetadata { namespace, name, .. } = &pod;

        if !pod.deleting() {
            let eviction =
                json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });

            let evicted = client
                .create(
                    &resource,
                    ObjectPath::namespaced(namespace, name).subresource("eviction"),
                    &eviction,
                )
                .await;

            match evicted {
                Ok(_) => {}
                // A disruption budget does not allow it now, or the pod has just ended.
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409 | 429) => {}
                Err(error) => {
                    return Err(
                        Failure::new(FailureCode::Other, format!("cannot evict {namespace}/{name}"))
                            .why(with_causes(&error)),
                    );
                }
            }
        }

        left.push(format!("{namespace}/{name}"));
    }

    Ok(left)
}

/// Whether another node can run the pod instead. Static pods and those of DaemonSets belong to their node.
fn moves(pod: &ObjectMetadata) -> bool {
    pod.owner_references
        .iter()
        .all(|owner| owner.kind != "DaemonSet" && owner.kind != "Node")
}

async fn cordon(client: &Client, host: &HostLayout, is_closed: bool) -> Result<(), kube::Error> {
    let patch = json!({ "spec": { "unschedulable": is_closed } });

    client
        .patch(
            &ResourceType::of::<Node>(),
            ObjectPath::cluster(&host.name),
            PatchKind::Merge,
            &patch,
        )
        .await
        .map(drop)
}

/// Refuses a host that has the only data of a volume.
///
/// # Errors
/// It has such data, or the API does not answer.
pub fn need_no_volumes(host: &HostLayout) -> Result<(), Failure> {
    let owners = run(async { remains::owners_on(&client(host.cluster())?, &host.name).await })?;

    if owners.is_empty() {
        return Ok(());
    }

    let command = command_line!(
        "kontiki volume move --from-node {} --local {}",
        host.name,
        host.cluster().name
    );

    Err(
        Failure::new(FailureCode::Conflict, format!("{} still has volumes", host.name))
            .why(format!("it has the only data of {}", owners.join(", ")))
            .fix(format!(
                "delete their claims, or move them while it runs: {command}"
            )),
    )
}

/// Lets a node accept pods again.
///
/// # Errors
/// The API does not answer.
pub fn uncordon(host: &HostLayout) -> Result<(), Failure> {
    run(async {
        let client = client(host.cluster())?;
        let opened = cordon(&client, host, false).await;
        opened.step(&format!("cannot let {} accept pods", host.name))
    })
}

/// Deletes the Node object. A missing one is not an error.
///
/// # Errors
/// The API does not answer.
pub fn forget(host: &HostLayout) -> Result<(), Failure> {
    run(async {
        let client = client(host.cluster())?;

        match client
            .delete(
                &ResourceType::of::<Node>(),
                "",
                &host.name,
                &DeleteOptions::default(),
            )
            .await
        {
            Err(error) if failure::is_not_found(&error) => Ok(()),
            deleted => deleted.step(&format!("cannot delete the node {}", host.name)),
        }
    })
}

/// A client with the permissions of the administrator, through the load balancer. Must be called in a runtime.
fn client(cluster: &ClusterLayout) -> Result<Client, Failure> {
    let settings = LocalSettings::read(cluster)?;

    let address = format!(
        "127.0.0.1:{}",
        settings.selected_port.unwrap_or(settings.api_port)
    );

    let keys = |host: &HostLayout| host.dir().join("server");

    let servers = hosts(cluster)
        .into_iter()
        .filter(|host| host.role == LocalRole::Server);

    let known = servers
        .map(|host| keys(&host))
        .find(|dir| dir.join("pki/admin.crt").exists());

    let dir = known.unwrap_or_else(|| keys(&cluster.server()));
    Ok(Client::new(AdminAccess::read(&dir, vec![address])?.client()))
}
