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
use api_objects::releases;
use kinds::{Subresource, tree};
use schema::Tree;

pub(super) fn admit(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    let context = request.context;

    let Some(node) = access::node::identity(&context.user) else {
        return Ok(());
    };

    let permissions = context.server.permissions();

    let objects = RestrictionLookup {
        objects: request.objects(),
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
        operation: match request.operation {
            AdmissionOperation::Create => restriction::RestrictedOperation::Create,
            AdmissionOperation::Update => restriction::RestrictedOperation::Update,
            AdmissionOperation::Delete => restriction::RestrictedOperation::Delete,
            AdmissionOperation::Connect => return Ok(()),
        },
        group: &request.kind.resource.group,
        resource: &request.kind.resource.plural,
        subresource: request.sub.as_str(),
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

    refuse_outdated_agent(request, object)?;
    super::pod_certificates::restrict_node(request, object, node)?;
    certificates::restrict_node(request, object, node)
}

/// Keeps an agent of a release before the previous one from registering its node and from reporting its status. The other writes
/// to a Node pass, because an upgraded agent may make them before it has reported its version.
fn refuse_outdated_agent(request: &PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    let registers =
        request.is_on("", "nodes", Subresource::None) && request.operation == AdmissionOperation::Create;

    if !registers && !request.is_on("", "nodes", Subresource::Status) {
        return Ok(());
    }

    let version = tree::str_at(object, "status.nodeInfo.kubeletVersion");

    if !releases::is_outdated(version) {
        return Ok(());
    }

    let why = format!(
        "its agent runs {version}, and no release before {} can run beside these servers; install their version on \
         this host",
        releases::PREVIOUS
    );

    Err(ApiError::forbidden(
        &request.kind.group_resource,
        tree::str_at(object, "metadata.name"),
        why,
    ))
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
