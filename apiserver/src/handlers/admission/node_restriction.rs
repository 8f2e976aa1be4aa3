//! Restricts the writes of node agents to their own node and its pods. The rules
//! are in the access crate.
//!
//! Upstream: `plugin/pkg/admission/noderestriction`.

use super::{AdmissionOperation, PluginRequest, certificates};
use crate::filters::authorization::PermissionSnapshot;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::resources::storage::objects::StoredObjectView;
use access::UserInfo;
use access::node::restriction::{self, NodeRestrictionError, NodeWrite};
use access::rbac::{AuthorizationDecision, RequestAttributes};
use schema::Tree;

pub(super) fn admit(review: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    let context = review.context;

    let Some(node) = access::node::identity(&context.user) else {
        return Ok(());
    };

    let permissions = context.server.permissions();

    let objects = RestrictionLookup {
        objects: review.objects(),
        permissions: &permissions,
    };

    let name = match context.info.path_name.as_str() {
        "" => object
            .pointer("/metadata/name")
            .and_then(Tree::as_str)
            .unwrap_or_default(),
        name => name,
    };

    let write = NodeWrite {
        operation: match review.operation {
            AdmissionOperation::Create => restriction::RestrictedOperation::Create,
            AdmissionOperation::Update => restriction::RestrictedOperation::Update,
            AdmissionOperation::Delete => restriction::RestrictedOperation::Delete,
            AdmissionOperation::Connect => return Ok(()),
        },
        group: &review.kind.resource.group,
        resource: &review.kind.resource.plural,
        subresource: review.sub.as_str(),
        namespace: &context.info.namespace,
        name,
        object,
        old: old.unwrap_or(&Tree::Null),
    };

    restriction::admit(&objects, &context.user, &write).map_err(|refusal| match refusal {
        NodeRestrictionError::Forbidden(forbidden) => ApiError::Denied(forbidden),
        NodeRestrictionError::NotFound { resource, name } => {
            ApiError::not_found(&GroupResource::new("", resource), &name)
        }
    })?;

    super::pod_certificates::restrict_node(review, object, node)?;
    certificates::restrict_node(review, object, node)
}

/// Gives the rules access to stored objects and current permissions.
struct RestrictionLookup<'a> {
    objects: StoredObjectView<'a>,
    permissions: &'a PermissionSnapshot,
}

impl restriction::RestrictionObjects for RestrictionLookup<'_> {
    fn pod(&self, namespace: &str, name: &str) -> Option<Tree> {
        self.objects.core("pods", namespace, name)
    }

    fn node(&self, name: &str) -> Option<Tree> {
        self.objects.core("nodes", "", name)
    }

    fn driver_audiences(&self, pod: &Tree) -> Vec<String> {
        let volumes = pod["spec"]["volumes"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();

        let drivers = volumes
            .iter()
            .filter_map(|volume| self.objects.driver(pod, volume));

        let wanted = drivers.filter_map(|name| {
            let driver = self.objects.get("storage.k8s.io", "csidrivers", "", &name)?;
            driver["spec"]["tokenRequests"].as_array().cloned()
        });

        let audience = |request: Tree| request["audience"].as_str().map(str::to_owned);
        wanted.flatten().filter_map(audience).collect()
    }

    fn authorize(&self, user: &UserInfo, attributes: &RequestAttributes) -> AuthorizationDecision {
        self.permissions.authorizer().authorize(user, attributes)
    }
}
