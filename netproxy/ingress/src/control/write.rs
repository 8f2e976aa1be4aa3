//! Writes what a plan asks for, where it differs from what exists.

use controller_runtime::{Client, DeleteOptions, ObjectKey, ObjectPath, PatchKind, ResourceType, failure};
use json_tree::{Value, json};
use netproxy::model::{BALANCER_CONDITION, INGRESS_NAMESPACE, SHARED_PROTOCOL};
use netproxy::views::{NAMESPACES, SERVICES, SLICES, UntypedObject, items};

use super::context::PlanInputKind;
use super::plan::{self, ConfigPlan};
use crate::config::{CompiledConfig, INTERNAL_TYPE, KEY, SECRETS, SOURCE};

/// The label with the [`ConfigState`] of a configuration, unless that is `Served`.
const PROTECTION: &str = "kontiki.local/protection";
const RBAC: &str = "rbac.authorization.k8s.io";

type PlanWriteResult = Result<(), kube::Error>;

/// Whether the rules of an object are served as it asks. The labels of its Secret say so, and are read without decrypting it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigState {
    /// All of them are.
    Served,
    /// Some answer with an error, because something cannot be applied.
    Closed,
    /// Some are left out, because their host belongs to another namespace.
    Refused,
}

impl ConfigState {
    /// The Secret with the configuration of an Ingress, a Gateway or a route of this kind, if Kontiki serves that.
    pub fn secret(kind: &str, object: &ObjectKey) -> Option<ObjectKey> {
        let kind = PlanInputKind::all().find(|known| known.resource().kind == kind)?;
        Some(ObjectKey::new(INGRESS_NAMESPACE, plan::name_of(kind, object)))
    }

    /// Reads the labels of that Secret.
    pub fn of_labels<'a>(mut labels: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        match labels.find(|(name, _)| *name == PROTECTION) {
            Some((_, "closed")) => Self::Closed,
            Some((_, "refused")) => Self::Refused,
            _ => Self::Served,
        }
    }
}

/// Writes the objects of one plan.
pub struct PlanWriter<'a> {
    pub client: &'a Client,
    /// The name of the configuration and of the entrance.
    pub name: &'a str,
    pub source: &'a str,
}

/// MetalLB announces only a Service that has a ready endpoint. An entrance needs none, because each node sends its packets to its
/// own proxy. Its cluster IP therefore stands for all nodes.
fn slice_for_another_balancer(
    UntypedObject {
        metadata,
        spec,
        status,
        ..
    }: &UntypedObject,
) -> Option<Value> {
    let is_built_in = items(&status["conditions"])
        .iter()
        .any(|one| one["type"] == BALANCER_CONDITION);

    if is_built_in || items(&status["loadBalancer"]["ingress"]).is_empty() {
        return None;
    }

    let labels = json!({"kubernetes.io/service-name": metadata.name, "endpointslice.kubernetes.io/managed-by": "kontiki-ingress"});
    let owner = json!({"apiVersion": "v1", "kind": "Service", "name": metadata.name, "uid": metadata.uid});

    Some(json!({
        "metadata": {"labels": labels, "ownerReferences": [owner]},
        "addressType": items(&spec["ipFamilies"]).first()?.clone(),
        "endpoints": [{"addresses": [spec["clusterIP"].clone()], "conditions": {"ready": true}}],
    }))
}

fn entrance_ports(plan: &ConfigPlan) -> Vec<Value> {
    let shareable = plan.shareable_ports();
    let mut ports = Vec::new();

    for port in &plan.ports {
        let mut entry = json!({"name": format!("port-{port}"), "protocol": "TCP", "port": port});

        if shareable.contains(port) {
            entry["appProtocol"] = SHARED_PROTOCOL.into();
        }

        ports.push(entry);
    }

    for port in &plan.udp_ports {
        ports.push(json!({"name": format!("udp-{port}"), "protocol": "UDP", "port": port}));
    }

    ports
}

impl PlanWriter<'_> {
    pub async fn entrance(&self, plan: &ConfigPlan, present: Option<&UntypedObject>) -> PlanWriteResult {
        let ports = entrance_ports(plan);

        let has_ports = {
            let same = |[one, other]: [&Value; 2]| {
                ["port", "protocol", "appProtocol"]
                    .iter()
                    .all(|field| one[*field] == other[*field])
            };
            let old = present.map_or(&[][..], |service| items(&service.spec["ports"]));
            old.len() == ports.len() && ports.iter().all(|new| old.iter().any(|old| same([old, new])))
        };

        let has_address = present
            .is_none_or(|service| plan.address.is_null() || service.spec["loadBalancerIP"] == plan.address);

        let service_type = if plan.is_internal {
            INTERNAL_TYPE
        } else {
            "LoadBalancer"
        };
        let has_type = present.is_none_or(|service| service.spec["type"] == service_type);

        if has_ports && has_address && has_type {
            let Some(slice) = present.and_then(slice_for_another_balancer) else {
                return Ok(());
            };

            return self.apply(&SLICES, self.name, slice).await;
        }

        if ports.is_empty() {
            return delete(self.client, &SERVICES, self.name).await;
        }

        self.namespace().await?;

        let mut spec = json!({"type": service_type, "ipFamilyPolicy": "PreferDualStack", "ports": ports});

        if plan.address.is_string() {
            spec["loadBalancerIP"] = plan.address.clone();
        }

        self.apply(
            &SERVICES,
            self.name,
            json!({"metadata": {"annotations": {SOURCE: self.source}}, "spec": spec}),
        )
        .await
    }

    pub async fn config(&self, plan: &ConfigPlan, present: Option<&UntypedObject>) -> PlanWriteResult {
        match plan.config.as_ref().map(CompiledConfig::encode) {
            wanted if wanted.as_ref() == present.and_then(|secret| secret.data.get(KEY)) => Ok(()),
            Some(wanted) => {
                let mut secret =
                    json!({"metadata": {"annotations": {SOURCE: self.source}}, "data": {KEY: wanted}});

                if let Some(state) = plan.config.as_ref().and_then(protection) {
                    secret["metadata"]["labels"] = json!({PROTECTION: state});
                }

                self.apply(&SECRETS, self.name, secret).await
            }
            None => delete(self.client, &SECRETS, self.name).await,
        }
    }

    pub async fn status(
        &self,
        plan: &ConfigPlan,
        resource: &ResourceType,
        UntypedObject { metadata, status, .. }: &UntypedObject,
    ) -> PlanWriteResult {
        if plan.status.is_null() || contains(status, &plan.status) {
            return Ok(());
        }

        let patch =
            json!({"metadata": {"resourceVersion": metadata.resource_version}, "status": plan.status});

        self.client
            .patch(resource, metadata.path().status(), PatchKind::Merge, &patch)
            .await
            .map(drop)
    }

    /// Creates the namespace, and lets nodes read the configurations in it.
    async fn namespace(&self) -> PlanWriteResult {
        self.apply(&NAMESPACES, INGRESS_NAMESPACE, json!({})).await?;

        let role =
            json!({"rules": [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["list", "watch"]}]});

        self.apply(
            &ResourceType::namespaced(RBAC, "v1", "roles", "Role"),
            "proxy",
            role,
        )
        .await?;

        let subjects = [("Group", "system:nodes"), ("User", "system:kube-proxy")]
            .map(|(kind, name)| json!({"apiGroup": RBAC, "kind": kind, "name": name}));

        let binding =
            json!({"roleRef": {"apiGroup": RBAC, "kind": "Role", "name": "proxy"}, "subjects": subjects});

        self.apply(
            &ResourceType::namespaced(RBAC, "v1", "rolebindings", "RoleBinding"),
            "proxy",
            binding,
        )
        .await
    }

    async fn apply(&self, resource: &ResourceType, name: &str, mut object: Value) -> PlanWriteResult {
        object["apiVersion"] = resource.api_version().into();
        object["kind"] = resource.kind.clone().into();
        object["metadata"]["name"] = name.into();

        self.client
            .apply(
                resource,
                ObjectPath::namespaced(INGRESS_NAMESPACE, name),
                "kontiki-ingress",
                &object,
            )
            .await
            .map(drop)
    }
}

pub async fn delete(client: &Client, resource: &ResourceType, name: &str) -> PlanWriteResult {
    let deleted = client
        .delete(resource, INGRESS_NAMESPACE, name, &DeleteOptions::default())
        .await;

    deleted.or_else(|error| {
        if failure::is_not_found(&error) {
            Ok(())
        } else {
            Err(error)
        }
    })
}

fn protection(config: &CompiledConfig) -> Option<&'static str> {
    let is_closed = config
        .routes
        .iter()
        .chain(&config.streams)
        .flat_map(|route| &route.rules)
        .any(|rule| rule.is_closed);

    is_closed
        .then_some("closed")
        .or(config.is_refused.then_some("refused"))
}

/// Whether a merge patch would change nothing.
fn contains(present: &Value, patch: &Value) -> bool {
    match patch {
        Value::Object(fields) => fields.iter().all(|(name, value)| contains(&present[name], value)),
        Value::Array(list) => items(present) == list,
        value => present == value,
    }
}
