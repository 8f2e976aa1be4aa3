//! Serves the status of the cluster and of one namespace, with what each reader may see. The program that embeds the server
//! makes the checks.

use crate::filters::authentication::AuthenticationMethod;
use crate::filters::parties::party;
use crate::handlers::history::{add_recovered, disclosure};
use crate::handlers::registry::propose::linearizable;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::config::NamespaceReader;
use crate::state::context::RequestContext;
use crate::state::local::LoopbackClient;
use access::rbac::RequestAttributes;
use json_tree::json;
use schema::Tree;
use std::sync::Arc;

/// What the reader of a namespace's status must be allowed to list, as the role `view` does. Without one of these, `healthy`
/// would mean nothing. Other kinds are checked only for a reader who may list them.
const REQUIRED: [&str; 12] = [
    "pods",
    "events",
    "services",
    "persistentvolumeclaims",
    "deployments.apps",
    "replicasets.apps",
    "statefulsets.apps",
    "daemonsets.apps",
    "jobs.batch",
    "cronjobs.batch",
    "endpointslices.discovery.k8s.io",
    "ingresses.networking.k8s.io",
];

/// A server that is no member of a cluster only knows whether it works.
pub(super) async fn of_cluster(context: &RequestContext) -> Tree {
    let server = &context.server;

    let Some(host) = &server.config.host else {
        return json!({"health": if server.is_ready() { "healthy" } else { "unavailable" }, "members": [], "findings": []});
    };

    let mut status = host.status(own_client(context)).await;
    disclose(context, &mut status);
    add_recovered(context, None, &mut status).await;
    status
}

pub(super) async fn of_namespace(context: &RequestContext) -> ApiResult<Tree> {
    let server = &context.server;
    let host = server.config.host.as_ref().ok_or(ApiError::NoSuchPage)?;
    let namespace = context.query.text("namespace");

    if namespace.is_empty() {
        return Err(ApiError::BadRequest("the parameter namespace is needed".into()));
    }

    for resource in REQUIRED {
        context.check(&listing(resource, namespace))?;
    }

    // A misspelled namespace has no findings, and must not count as healthy.
    if linearizable(context)
        .await?
        .find("namespaces", "", namespace)
        .is_none()
    {
        return Err(ApiError::not_found(
            &GroupResource::new("", "namespaces"),
            namespace,
        ));
    }

    let is_administrator = context.check_administrator().is_ok();
    let turn = server.scans.turn(party(&context.user), is_administrator).await;
    let mut status = host
        .namespace_status(own_client(context), reader(context, namespace))
        .await;
    drop(turn);

    disclose(context, &mut status);
    add_recovered(context, Some(namespace), &mut status).await;
    Ok(status)
}

fn reader(context: &RequestContext, namespace: &str) -> NamespaceReader {
    let context = context.clone();
    let scope = namespace.to_owned();

    NamespaceReader {
        namespace: namespace.to_owned(),
        may_list: Arc::new(move |resource| context.check(&listing(resource, &scope)).is_ok()),
    }
}

fn listing(resource: &str, namespace: &str) -> RequestAttributes {
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
    RequestAttributes::resource("list", group, plural).in_namespace(namespace)
}

fn own_client(context: &RequestContext) -> LoopbackClient {
    let own = access::UserInfo::authenticated(access::users::APISERVER, &[access::groups::MASTERS]);
    context.server.client(own, "kontiki-status")
}

/// Removes what the reader could not get from the history.
fn disclose(context: &RequestContext, status: &mut Tree) {
    // The join token gives access to all objects and keys.
    let sees_all = context.sender.proof == AuthenticationMethod::JoinToken;
    disclosure::disclose_changes(status, |change| sees_all || disclosure::may_read(context, change));
}
