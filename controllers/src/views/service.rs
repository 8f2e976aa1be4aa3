//! Services, and the objects that list their endpoints.

use std::collections::BTreeMap;

use controller_runtime::{ObjectMetadata, ObjectView};
use json_tree::Value;
use serde::Deserialize;

use super::{MetadataOnly, WithText, WithTree};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Service {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: ServiceSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceSpec {
    pub(crate) r#type: String,
    #[serde(rename = "clusterIP")]
    pub(crate) cluster_ip: String,
    pub(crate) ip_families: Vec<String>,
    pub(crate) selector: BTreeMap<String, String>,
    #[serde(deserialize_with = "controller_runtime::exact")]
    pub(crate) ports: Vec<ServicePort>,
    pub(crate) publish_not_ready_addresses: bool,
    pub(crate) traffic_distribution: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServicePort {
    pub(crate) name: String,
    pub(crate) protocol: String,
    pub(crate) port: i32,
    pub(crate) app_protocol: Option<String>,
    /// A number, the name of a container port, or null.
    pub(crate) target_port: Value,
}

impl Service {
    /// Cache group of the Services for which [`Service::wants_zone_hints`] holds.
    pub(crate) const ZONE_HINTS: &str = "zone-hints";

    /// Whether the endpoints are shared among the zones by their CPUs. The old annotation has precedence, as upstream.
    pub(crate) fn wants_zone_hints(&self) -> bool {
        let names = [
            "service.kubernetes.io/topology-aware-hints",
            "service.kubernetes.io/topology-mode",
        ];

        let mode = names
            .into_iter()
            .find_map(|name| self.metadata.annotations.get(name));

        mode.is_some_and(|mode| mode == "Auto" || mode == "auto")
    }

    pub(crate) fn headless(&self) -> bool {
        self.spec.cluster_ip == "None" || self.spec.cluster_ip.is_empty()
    }

    /// Whether the endpoints are the pods that match the selector.
    pub(crate) fn selects(&self) -> bool {
        self.spec.r#type != "ExternalName" && !self.spec.selector.is_empty()
    }
}

impl ObjectView for Service {
    fn required_labels(&self) -> Option<&controller_runtime::Labels> {
        Some(&self.spec.selector)
    }

    fn groups(&self) -> Vec<String> {
        self.wants_zone_hints()
            .then(|| Service::ZONE_HINTS.to_owned())
            .into_iter()
            .collect()
    }

    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

/// The label of a slice that contains the name of its Service.
pub(crate) const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// Cache group of the slices of a Service.
pub(crate) fn slices_of(namespace: &str, service: &str) -> String {
    format!("service={namespace}/{service}")
}

/// Cache group of the slices of a controller.
pub(crate) fn managed_by(manager: &str) -> String {
    format!("manager={manager}")
}

/// An EndpointSlice. Its lists stay JSON, because they are only compared and written back.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct EndpointSlice {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) address_type: String,
    pub(crate) endpoints: Option<Vec<Value>>,
    pub(crate) ports: Option<Vec<Value>>,
}

/// What a cache decodes of an EndpointSlice. It keeps the rest as text, which takes a fifth of the memory of a tree.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SliceMetadata {
    pub(crate) metadata: ObjectMetadata,
}

impl EndpointSlice {
    pub(crate) fn of(cached: &WithText<SliceMetadata>) -> WithTree<EndpointSlice> {
        let tree = cached.tree();

        let slice = EndpointSlice {
            metadata: cached.metadata.clone(),
            address_type: tree["addressType"].as_str().unwrap_or_default().to_owned(),
            endpoints: tree["endpoints"].as_array().cloned(),
            ports: tree["ports"].as_array().cloned(),
        };

        WithTree::new(tree, slice)
    }
}

impl ObjectView for SliceMetadata {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        let service = self.metadata.labels.get(SERVICE_NAME);

        let manager = self
            .metadata
            .labels
            .get("endpointslice.kubernetes.io/managed-by")
            .map(|name| managed_by(name));

        service
            .map(|name| slices_of(&self.metadata.namespace, name))
            .into_iter()
            .chain(manager)
            .collect()
    }
}

/// An Endpoints object. Its subsets stay JSON, because they are only compared and written back.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Endpoints {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) subsets: Option<Vec<Value>>,
}

impl Endpoints {
    pub(crate) fn of(cached: &WithText<MetadataOnly>) -> WithTree<Endpoints> {
        let tree = cached.tree();

        let endpoints = Endpoints {
            metadata: cached.metadata.clone(),
            subsets: tree["subsets"].as_array().cloned(),
        };

        WithTree::new(tree, endpoints)
    }
}
