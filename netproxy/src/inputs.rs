//! What the watched objects contribute: the model's Services and backends, and the records of the DNS zone.
//!
//! Upstream: `pkg/proxy`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use runtime::{Key, panics};

use crate::dns::{self, Resolver, Zone};
use crate::model::{self, Exposure, Frontend, ServiceId, State};

/// The name of the proxy in the count of panics.
pub const COMPONENT: &str = "service-proxy";

/// The state that follows from the watched objects. An object whose conversion panics keeps its earlier state.
pub struct Inputs {
    state: State,
    resolver: Arc<Resolver>,
    /// The Service of each EndpointSlice. A slice can move to another Service, and a deletion names only the slice.
    slice_owners: BTreeMap<Key, ServiceId>,
    changed: BTreeSet<ServiceId>,
    /// When the pods and Services changed that caused the changed slices.
    causes: Vec<SystemTime>,
    /// Changes from before this time are not measured: they waited for this proxy to start.
    started: SystemTime,
    is_complete: bool,
    /// The node is about to be removed, so load balancers should stop using it.
    pub is_leaving: bool,
}

/// The annotation in which the endpoints controller stores the time of the change that caused a slice.
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// Number of causes that are kept until the next sync.
const CAUSES_MAX: usize = 1024;

impl Inputs {
    pub fn new(state: State, resolver: Arc<Resolver>) -> Self {
        Self {
            state,
            resolver,
            slice_owners: BTreeMap::new(),
            changed: BTreeSet::new(),
            causes: Vec::new(),
            started: SystemTime::now(),
            is_complete: false,
            is_leaving: false,
        }
    }

    /// Declares that all existing objects have been added, so that the resolver knows which names do not exist.
    pub fn complete(&mut self) {
        if !self.is_complete {
            self.resolver.update(Zone::complete);
            self.is_complete = true;
        }
    }

    /// Adds or replaces a Service; `None` removes it.
    pub fn set_service(&mut self, key: &Key, service: Option<&Service>) {
        let id = ServiceId { namespace: key.namespace.clone(), name: key.name.clone() };
        let convert = || (service.map(dns::records_of_service), service.and_then(model::service));
        let Some((records, service)) = panics::contain(COMPONENT, key, convert) else { return };
        self.resolver.update(|zone| zone.set_service(&id, records));
        self.changed.extend(self.state.set_service(id, service));
    }

    /// Follows the Node object of this node.
    pub fn set_node(&mut self, _: &Key, node: Option<&Node>) {
        let Some(node) = node else { return };
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        self.is_leaving = node.metadata.deletion_timestamp.is_some()
            || taints.any(|taint| taint.key == "ToBeDeletedByClusterAutoscaler");
        let zone = node.metadata.labels.as_ref().and_then(|labels| labels.get("topology.kubernetes.io/zone"));
        let zone = zone.cloned().unwrap_or_default();
        if zone != self.state.zone {
            self.state.zone = zone;
            self.mark_all_changed();
        }
    }

    pub fn exposure(&self, id: &ServiceId) -> Exposure {
        self.state.exposure(id)
    }

    /// Adds or replaces an EndpointSlice; `None` removes it. A slice without a Service counts as removed.
    pub fn set_slice(&mut self, key: &Key, slice: Option<&EndpointSlice>) {
        let cause = slice.and_then(cause).filter(|cause| *cause > self.started);
        self.causes.extend(cause.filter(|_| self.causes.len() < CAUSES_MAX));
        let convert = || {
            let limited = model::limited(slice?);
            if limited.is_some() {
                tracing::warn!(slice = %key, "an EndpointSlice has too many addresses and ports, leaving out addresses");
            }
            let slice = limited.as_ref().or(slice)?;
            Some((model::slice(slice)?, dns::records_of_slice(slice)))
        };
        let Some(converted) = panics::contain(COMPONENT, key, convert) else { return };
        let owner = converted.as_ref().map(|(slice, _)| &slice.service);
        if let Some(previous) = self.slice_owners.remove(key).filter(|previous| Some(previous) != owner) {
            self.resolver.update(|zone| zone.set_slice(&previous, &key.name, Vec::new()));
            self.state.remove_slice(&previous, &key.name);
            self.changed.insert(previous);
        }
        if let Some((slice, records)) = converted {
            let owner = slice.service.clone();
            self.resolver.update(|zone| zone.set_slice(&owner, &key.name, records));
            self.state.set_slice(slice);
            self.slice_owners.insert(key.clone(), owner.clone());
            self.changed.insert(owner);
        }
    }

    /// The Services whose frontends may have changed since [`Self::clear_changed`].
    pub fn changed(&self) -> &BTreeSet<ServiceId> {
        &self.changed
    }

    /// How long ago the causes of the changes since the last call were.
    pub fn take_ages(&mut self) -> Vec<Duration> {
        let now = SystemTime::now();
        // A cause in the future comes from a clock that is ahead.
        self.causes.drain(..).map(|cause| now.duration_since(cause).unwrap_or_default()).collect()
    }

    pub fn clear_changed(&mut self) {
        self.changed.clear();
    }

    /// Marks all Services as changed, because the kernel's state is unknown.
    pub fn mark_all_changed(&mut self) {
        self.changed.extend(self.state.services().cloned());
    }

    pub fn frontends(&self, id: &ServiceId, node: &str) -> Vec<Frontend> {
        self.state.frontends(id, node)
    }
}

fn cause(slice: &EndpointSlice) -> Option<SystemTime> {
    let text = slice.metadata.annotations.as_ref()?.get(TRIGGER_TIME)?;
    values::time::parse(text, false).ok().map(SystemTime::from)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
    use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;
    use crate::model::Backends;

    fn service() -> Service {
        let port = ServicePort { port: 80, ..ServicePort::default() };
        let spec = ServiceSpec {
            cluster_ip: Some("10.96.0.7".into()),
            ports: Some(vec![port]),
            ..ServiceSpec::default()
        };
        Service { metadata: metadata("web"), spec: Some(spec), status: None }
    }

    fn slice(owner: &str) -> EndpointSlice {
        let mut metadata = metadata("web-1");
        metadata.labels = Some(BTreeMap::from([("kubernetes.io/service-name".into(), owner.into())]));
        EndpointSlice {
            metadata,
            address_type: "IPv4".into(),
            endpoints: Some(vec![Endpoint { addresses: vec!["10.244.0.5".into()], ..Endpoint::default() }]),
            ports: Some(vec![EndpointPort { port: Some(8080), ..EndpointPort::default() }]),
        }
    }

    fn metadata(name: &str) -> ObjectMeta {
        ObjectMeta { name: Some(name.into()), namespace: Some("ns".into()), ..ObjectMeta::default() }
    }

    fn key(name: &str) -> Key {
        Key::new("ns", name)
    }

    /// Checks how many backends the Service has, and which Services have changed.
    fn check(inputs: &mut Inputs, backends: usize, changed: &str) {
        let id = ServiceId { namespace: "ns".into(), name: "web".into() };
        let frontends = inputs.frontends(&id, "node");
        let found = match frontends.first().map(|frontend| &frontend.internal) {
            Some(Backends::To(found)) => found.len(),
            _ => 0,
        };
        let names: Vec<&str> = inputs.changed().iter().map(|id| id.name.as_str()).collect();
        assert_eq!((found, names.join(" ").as_str()), (backends, changed));
        inputs.clear_changed();
    }

    #[test]
    fn a_slice_contributes_to_the_service_that_its_label_names() {
        let mut inputs =
            Inputs::new(State::default(), Arc::new(Resolver::new(Zone::new("cluster.local"), Vec::new())));
        inputs.set_slice(&key("web-1"), Some(&slice("web")));
        inputs.set_service(&key("web"), Some(&service()));
        check(&mut inputs, 1, "web");
        inputs.set_slice(&key("web-1"), Some(&slice("other")));
        check(&mut inputs, 0, "other web");
        inputs.set_slice(&key("web-1"), Some(&slice("web")));
        check(&mut inputs, 1, "other web");
        inputs.set_slice(&key("web-1"), None);
        check(&mut inputs, 0, "web");
        inputs.set_service(&key("web"), None);
        check(&mut inputs, 0, "web");
        inputs.mark_all_changed();
        check(&mut inputs, 0, "");
    }
}
