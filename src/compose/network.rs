//! Starts NetworkPolicies, load balancers and the ingress proxy, on a node and on the leader, and gives them their permissions.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use command::failure::{Failure, FailureCode};
use controller_runtime::panics::restarting;
use controller_runtime::{Client, ObjectPath, ResourceType, WatchSource};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use json_tree::{Value, json};
use kontiki_cluster::config::address::HostAddresses;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::config::features::{EnabledComponents, OptionalComponent};
use netproxy::model::IpFamily;
use netproxy::policy::{self, POLICIES};
use netproxy::views::{CacheGroup, UntypedObject};
use node_problems::NodeProblems;
use tokio_util::sync::CancellationToken;

const RBAC: &str = "rbac.authorization.k8s.io";
const ROLE: &str = "kontiki:network";
const PODS_ROLE: &str = "kontiki:network-policy";
const NODES: (&str, &str) = ("Group", access::groups::NODES);
const PROXY: (&str, &str) = ("User", access::users::PROXY);
const CORE_GROUP: &str = "";
const FIELD_MANAGER: &str = "kontiki";
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The objects of a cluster that can have nodes.
pub(super) fn objects(features: &EnabledComponents) -> Vec<Value> {
    let mut read_dns_settings = read_rule(CORE_GROUP, "configmaps");
    read_dns_settings["resourceNames"] = json!(["kube-dns", netproxy::dns::CustomCorefile::NAME]);

    let rules = [
        read_rule(CORE_GROUP, "namespaces"),
        read_rule("networking.k8s.io", "networkpolicies"),
        read_dns_settings,
    ];

    let mut objects = vec![
        role(ROLE, &rules),
        role(PODS_ROLE, &[read_rule(CORE_GROUP, "pods")]),
        binding(ROLE, ROLE, &[NODES, PROXY]),
        binding(PODS_ROLE, PODS_ROLE, &[PROXY]),
    ];

    if features.has(OptionalComponent::Ingress) {
        objects.push(ingress::ingress_class());
    }

    objects
}

fn read_rule(group: &str, resource: &str) -> Value {
    json!({"apiGroups": [group], "resources": [resource], "verbs": ["list", "watch"]})
}

fn role(name: &str, rules: &[Value]) -> Value {
    json!({
        "apiVersion": format!("{RBAC}/v1"),
        "kind": "ClusterRole",
        "metadata": {"name": name},
        "rules": rules,
    })
}

fn binding(name: &str, role: &str, subjects: &[(&str, &str)]) -> Value {
    let subjects: Vec<Value> = subjects
        .iter()
        .map(|(kind, name)| json!({"apiGroup": RBAC, "kind": kind, "name": name}))
        .collect();

    json!({
        "apiVersion": format!("{RBAC}/v1"),
        "kind": "ClusterRoleBinding",
        "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
        "subjects": subjects,
    })
}

/// Runs the controllers until `stop`. A disabled component removes what it has left in the cluster.
pub(super) async fn lead(
    client: Client,
    features: EnabledComponents,
    server_ports: Vec<u16>,
    stop: CancellationToken,
) {
    let client = &client;
    let ports = &server_ports;
    let mut tasks = Vec::new();

    if features.has(OptionalComponent::Ingress) {
        let control = |stop| ingress::control(client.clone(), stop);
        tasks.push(restarting("ingress", stop.clone(), control).map(drop).boxed());
    } else {
        tasks.push(ingress::remove(client.clone(), stop.clone()).boxed());
    }

    if features.has(OptionalComponent::Servicelb) {
        let assign = |stop| netproxy::balancer::assign(client.clone(), ports.clone(), stop);
        tasks.push(
            restarting("load-balancer", stop.clone(), assign)
                .map(drop)
                .boxed(),
        );
    } else {
        tasks.push(netproxy::balancer::withdraw(client.clone()).boxed());
    }

    if features.has(OptionalComponent::NetworkPolicy) {
        tasks.push(let_nodes_read_pods(client.clone()).boxed());
    }

    stop.run_until_cancelled(join_all(tasks)).await;
}

/// Policies select the pods of all nodes. Until a cluster has one, a node may read only its own pods.
async fn let_nodes_read_pods(client: Client) {
    let mut caches = CacheGroup::new(client.clone());
    caches.follow::<UntypedObject>(WatchSource::metadata(&POLICIES), |_| true);
    caches.changed().await;

    let resource = ResourceType::cluster(RBAC, "v1", "clusterrolebindings", "ClusterRoleBinding");
    let name = format!("{PODS_ROLE}-nodes");
    let nodes_binding = binding(&name, PODS_ROLE, &[NODES]);

    while let Err(error) = client
        .apply(
            &resource,
            ObjectPath::cluster(&name),
            FIELD_MANAGER,
            &nodes_binding,
        )
        .await
    {
        tracing::warn!(error = %controller_runtime::failure::message(&error), "cannot let nodes read pods for NetworkPolicies, retrying");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Returns the loop that enforces policies in these families, and the gate at which pods wait for it.
pub(super) fn policies(
    client: Client,
    node: &str,
    families: Vec<IpFamily>,
    problems: NodeProblems,
) -> (BoxFuture<'static, ()>, Option<nodeagent::NetworkGate>) {
    let enforces = !families.is_empty();
    let (gate, enforcing) = policy::enforce(client, node.to_owned(), families, problems);

    if !enforces {
        return (enforcing, None);
    }

    let pass = move |pod, uid, addresses| {
        let gate = gate.clone();
        async move { gate.pass(pod, uid, addresses).await }.boxed()
    };

    (enforcing, Some(nodeagent::NetworkGate(Arc::new(pass))))
}

/// The gate at which pods of another CNI plugin wait until the proxy and DNS know their addresses.
pub(super) fn foreign_gate(pods: netproxy::ForeignPods) -> nodeagent::NetworkGate {
    nodeagent::NetworkGate(Arc::new(move |_, uid, addresses| {
        let pods = pods.clone();
        async move { pods.admit(uid, addresses).map(Ok).await }.boxed()
    }))
}

/// The gate at which pods wait until the node knows what they may reach, and then at `next`.
pub(super) fn confined_gate(
    confinement: netproxy::host::CopyConfinement,
    next: Option<nodeagent::NetworkGate>,
) -> nodeagent::NetworkGate {
    nodeagent::NetworkGate(Arc::new(move |pod, uid, addresses| {
        let confinement = confinement.clone();
        let next = next.clone();

        async move {
            confinement.admit(&addresses).await?;

            match next {
                Some(next) => next.0(pod, uid, addresses).await,
                None => Ok(()),
            }
        }
        .boxed()
    }))
}

/// Checks that a host of a cluster with IPv6 has an address of the primary family. `fix` names the flags that set it.
pub(super) fn check_family(address: IpAddr, cluster: &ClusterSettings, fix: &str) -> Result<(), Failure> {
    let families = cluster.cluster_cidr.families();

    if families == [IpFamily::V4] || families[0] == IpFamily::of(address) {
        return Ok(());
    }

    Err(Failure::new(
        FailureCode::Usage,
        format!("{address} cannot be the address of this host"),
    )
    .why(format!(
        "it must have the address family of {}",
        cluster.cluster_cidr.primary()
    ))
    .fix(fix))
}

/// The addresses of a node. In a cluster with two families, the second is the given one, or the one that the host sends from.
pub(super) fn addresses(
    first: IpAddr,
    second: Option<std::net::Ipv6Addr>,
    cluster: &ClusterSettings,
) -> Result<Vec<IpAddr>, Failure> {
    check_family(first, cluster, "choose another one with --node-ip")?;

    if cluster.cluster_cidr.families().len() == 1 {
        return Ok(vec![first]);
    }

    let is_of_cluster = |address| {
        cluster
            .cluster_cidr
            .all()
            .chain(cluster.service_cidr.all())
            .any(|range| range.contains(address))
    };

    let found = HostAddresses::read().reachable(|address| match second {
        Some(given) => address == given,
        None => address.is_ipv6() && !is_of_cluster(address),
    });

    if let Some(found) = found {
        return Ok(vec![first, found]);
    }

    let wanted = match second {
        Some(given) => given.to_string(),
        None => "one".to_owned(),
    };

    Err(Failure::new(
        FailureCode::Unfit,
        "cannot determine the IPv6 address of this node",
    )
    .why(format!(
        "the cluster has two address families, and no interface has {wanted}"
    ))
    .fix("give this host an IPv6 address that the others reach; select one of several with --node-ipv6"))
}
