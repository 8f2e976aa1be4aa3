//! Finds the destination of a stream: the address of the node agent and the path
//! in its API, from the pod, its node and the options of the client.
//!
//! Upstream: `pkg/registry/core/pod`.

use super::tunnel::TunnelledNode;
use crate::filters::parties::ShareGuard;
use crate::handlers::registry::propose::linearizable;
use crate::resources::request::query::parse_uint;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use kinds::core::pod::admission;
use kinds::tree;
use schema::Tree;
use schema::go::quote;
use values::percent;

/// Port of a node agent whose Node object has none.
const AGENT_PORT: u16 = 10250;

/// The TLS settings for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamTls {
    /// Plain HTTP.
    None,
    /// TLS, verified with the authority of the node agents.
    Agent,
    /// TLS without verification.
    Unverified,
}

/// The destination of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StreamLocation {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) security: StreamTls,
    /// Path and query.
    pub(super) target: String,
    /// Whether an application of a user answers and not a node agent. It sees the host that the client requested,
    /// and its own cookies.
    pub(super) is_application: bool,
    /// Set for the agent of a node that has opened a tunnel.
    pub(super) tunnel: Option<TunnelledNode>,
}

impl StreamLocation {
    /// Counts a stream to a node agent for the party of a client. An administrator has no share, and may use all streams.
    pub(super) fn count(&self, context: &RequestContext) -> ApiResult<Option<ShareGuard>> {
        let is_counted = !self.is_application && !context.user.is_privileged();

        let Some(memory) = context.memory.as_ref().filter(|_| is_counted) else {
            return Ok(None);
        };

        let node = self.tunnel.as_ref().map_or(&self.host, |tunnel| &tunnel.node);

        let counted = context
            .server
            .node_streams
            .add(&memory.party, node, self.tunnel.is_some());

        counted.map(Some).map_err(|count_max| ApiError::TooManyRequests {
            text: format!(
                "this user already has {count_max} streams to the node; close some, or retry later"
            ),
            causes: Vec::new(),
            retry_after: 1,
        })
    }

    /// Host and port, as in a URL.
    pub(super) fn authority(&self) -> String {
        let Self { host, port, .. } = self;

        if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }
}

/// The pod of a request, and its node if it is bound.
pub(super) struct PodPlacement {
    pub(super) pod: Tree,
    /// Name of its node; empty before it is bound.
    pub(super) node: String,
}

/// Reads the pod in the request path.
pub(super) async fn pod(context: &RequestContext) -> ApiResult<PodPlacement> {
    let view = linearizable(context).await?;
    let objects = context.objects(&view);
    let name = &context.info.path_name;

    let pod = objects
        .core("pods", &context.info.namespace, name)
        .ok_or_else(|| ApiError::not_found(&GroupResource::new("", "pods"), name))?;

    objects
        .simulation(&context.info.namespace, name)
        .map_or(Ok(()), |why| Err(ApiError::BadRequest(why)))?;

    let node = tree::str_at(&pod, "spec.nodeName").to_owned();
    Ok(PodPlacement { pod, node })
}

/// A path of the agent of a node.
pub(super) fn agent(context: &RequestContext, node: &str, target: String) -> ApiResult<StreamLocation> {
    let view = context.server.store.view();
    let objects = context.objects(&view);

    // Upstream's error names the resource of the request and not `nodes`.
    let resource = GroupResource::new("", &*context.info.resource);

    let node_object = objects
        .core("nodes", "", node)
        .ok_or_else(|| ApiError::not_found(&resource, node))?;

    of_node(&context.server, &node_object, target)
}

/// A path of the agent that a Node object describes.
pub(super) fn of_node(
    server: &ApiServerState,
    node_object: &Tree,
    target: String,
) -> ApiResult<StreamLocation> {
    let node = tree::str_at(node_object, "metadata.name");

    if !node_object["metadata"]["labels"][api_objects::simulated::LABEL].is_null() {
        return Err(ApiError::BadRequest(format!(
            "the node {node} is simulated, and has no agent to connect to"
        )));
    }

    let addresses = tree::list_at(node_object, "status.addresses");

    let of = |kind: &str| {
        addresses
            .iter()
            .find(|address| tree::str_at(address, "type") == kind)
            .map(|address| tree::str_at(address, "address").to_owned())
    };

    let host = ["InternalIP", "ExternalIP", "Hostname"].into_iter().find_map(of);

    let host = host.ok_or_else(|| {
        ApiError::Internal(format!(
            "no preferred addresses found; known addresses: {}",
            addresses.len()
        ))
    })?;

    let port = tree::int_at(node_object, "status.daemonEndpoints.kubeletEndpoint.Port");

    let port = port
        .and_then(|port| u16::try_from(port).ok())
        .filter(|port| *port > 0)
        .unwrap_or(AGENT_PORT);

    let tunnel =
        (node_object["metadata"]["annotations"][crate::remote::tunnel::ANNOTATION] == "true").then(|| {
            let config = &server.config;

            let servers = (config.advertised)()
                .into_iter()
                .map(|address| (address, config.port).into());

            TunnelledNode {
                node: node.to_owned(),
                servers: servers.collect(),
            }
        });

    Ok(StreamLocation {
        host,
        port,
        security: StreamTls::Agent,
        target,
        is_application: false,
        tunnel,
    })
}

fn container(context: &RequestContext, pod: &Tree) -> ApiResult<String> {
    admission::choose_container(pod, context.query.text("container")).map_err(ApiError::BadRequest)
}

fn bound(context: &RequestContext, node: &str) -> ApiResult<()> {
    if node.is_empty() {
        return Err(ApiError::BadRequest(format!(
            "pod {} does not have a host assigned",
            context.info.path_name
        )));
    }

    Ok(())
}

/// The destination of `exec` and `attach`. Channels that the options omit have upstream's defaults.
pub(super) async fn exec(context: &RequestContext, word: &str) -> ApiResult<StreamLocation> {
    let place = pod(context).await?;
    let container = container(context, &place.pod)?;
    bound(context, &place.node)?;
    let flag = |key: &str, default: bool| context.query.optional_flag(key).unwrap_or(default);
    let attach = word == "attach";

    let channels = [
        ("input", flag("stdin", false)),
        ("output", flag("stdout", attach)),
        ("error", flag("stderr", attach)),
        ("tty", flag("tty", false)),
    ];

    let mut pairs: Vec<String> = channels
        .iter()
        .filter(|(_, on)| *on)
        .map(|(name, _)| format!("{name}=1"))
        .collect();

    if !attach {
        pairs.extend(
            context
                .query
                .all("command")
                .map(|argument| format!("command={}", percent::component(argument))),
        );
    }

    let target = format!(
        "/{word}/{}/{}/{container}?{}",
        context.info.namespace,
        context.info.path_name,
        pairs.join("&")
    );

    agent(context, &place.node, target)
}

/// The destination of a port-forward.
pub(super) async fn port_forward(context: &RequestContext) -> ApiResult<StreamLocation> {
    let ports: Vec<&str> = context
        .query
        .all("ports")
        .flat_map(|ports| ports.split(','))
        .collect();

    for port in &ports {
        let number = parse_uint(port).and_then(|number| {
            let out_of_range = || format!("strconv.ParseUint: parsing {}: value out of range", quote(port));
            u16::try_from(number).map_err(|_| out_of_range())
        });

        number.map_err(|why| ApiError::BadRequest(format!("cannot convert to []int32: {why}")))?;
    }

    let place = pod(context).await?;
    bound(context, &place.node)?;

    let query = if ports.is_empty() {
        String::new()
    } else {
        format!("?port={}", percent::component(&ports.join(",")))
    };

    agent(
        context,
        &place.node,
        format!(
            "/portForward/{}/{}{query}",
            context.info.namespace, context.info.path_name
        ),
    )
}

/// The source of the log of a pod; `None` before it is bound.
pub(super) async fn log(context: &RequestContext, query: &str) -> ApiResult<Option<StreamLocation>> {
    let place = pod(context).await?;
    let container = container(context, &place.pod)?;

    if place.node.is_empty() {
        return Ok(None);
    }

    let target = format!(
        "/containerLogs/{}/{}/{container}{query}",
        context.info.namespace, context.info.path_name
    );

    agent(context, &place.node, target).map(Some)
}
