//! ComponentStatuses: the health of the control plane components, determined for each request and never
//! stored.
//!
//! The scheduler and the controller manager are healthy while they renew their Leases, the store while this
//! server has contact with the leader. The store has the name that clients know from upstream's etcd.
//!
//! Upstream: `pkg/registry/core/componentstatus`.

use crate::handlers::registry::route::ResourceVerb;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::OfferedMedia;
use crate::resources::encoding::render::ListMeta;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::options::ListOptions;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::resources::storage::codec::ResponseContent;
use crate::state::context::RequestContext;
use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use kinds::tree;
use schema::Tree;
use std::sync::Arc;

/// Plural name of the resource.
pub(crate) const PLURAL: &str = "componentstatuses";

/// Component and its Lease.
const LEASES: [(&str, &str); 2] = [
    ("controller-manager", "kube-controller-manager"),
    ("scheduler", "kube-scheduler"),
];

/// Name of the store.
const STORE: &str = "etcd-0";

/// Responds with one component or with all.
pub(crate) fn serve(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    verb: ResourceVerb,
) -> ApiResult<ApiResponse> {
    let statuses = statuses(context);

    if verb == ResourceVerb::Get {
        let accepted = context.accept_object()?;
        let name = context.info.path_name.as_str();

        let found = statuses
            .iter()
            .find(|status| tree::str_at(status, "metadata.name") == name);

        // The error names the kind and not the resource, as in upstream.
        let found =
            found.ok_or_else(|| ApiError::not_found(&GroupResource::new("", "componentstatus"), name))?;

        return context.show(kind, accepted, 200, ResponseContent::Tree(found));
    }

    let accepted = context.negotiate(OfferedMedia {
        table: true,
        partial: true,
        partial_list: true,
        watch: false,
    })?;

    let options = ListOptions::parse(&context.query, false)?;

    let selected = |status: &&Tree| {
        let name = tree::str_at(status, "metadata.name");

        options.labels.matches(|_| None)
            && options
                .fields
                .matches(|field| Some(if field == "metadata.name" { name } else { "" }))
    };

    let contents: Vec<ResponseContent<'_>> = statuses
        .iter()
        .filter(selected)
        .map(ResponseContent::Tree)
        .collect();

    let body = context
        .renderer(kind, accepted)?
        .contents(&contents, &ListMeta::default())?;

    Ok(context.reply(200, accepted, body))
}

fn statuses(context: &RequestContext) -> Vec<Tree> {
    let server = &context.server;
    let view = server.store.view();
    let objects = context.objects(&view);

    let mut statuses: Vec<Tree> = LEASES
        .iter()
        .map(|(component, lease)| {
            let lease = objects.get("coordination.k8s.io", "leases", "kube-system", lease);

            status(
                component,
                lease.as_ref().is_some_and(|lease| is_held(lease, context.now)),
                "lease not renewed",
            )
        })
        .collect();

    statuses.push(status(STORE, server.in_contact(), "no contact with the leader"));
    statuses
}

fn status(name: &str, healthy: bool, reason: &str) -> Tree {
    let (status, message, error) = if healthy {
        ("True", "ok", "")
    } else {
        ("False", "", reason)
    };

    let mut condition = json!({"type": "Healthy", "status": status});

    for (key, text) in [("message", message), ("error", error)] {
        if !text.is_empty() {
            condition[key] = json!(text);
        }
    }

    json!({"kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name}, "conditions": [condition]})
}

/// Whether the Lease was renewed within its duration.
fn is_held(lease: &Tree, now: Timestamp) -> bool {
    let seconds = tree::int_at(lease, "spec.leaseDurationSeconds").unwrap_or(0);
    let renewed = tree::str_at(lease, "spec.renewTime").parse::<Timestamp>();

    renewed.is_ok_and(|renewed| {
        renewed
            .checked_add(SignedDuration::from_secs(seconds))
            .is_ok_and(|until| until >= now)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_is_healthy_while_its_lease_is_renewed() {
        let lease = json!({"spec": {"leaseDurationSeconds": 15, "renewTime": "2026-01-01T00:00:00.000000Z"}});

        for (now, held) in [("2026-01-01T00:00:15Z", true), ("2026-01-01T00:00:16Z", false)] {
            assert_eq!(is_held(&lease, now.parse().expect("a time")), held, "{now}");
        }

        assert!(!is_held(&json!({"spec": {}}), Timestamp::UNIX_EPOCH));
    }
}
