//! What the watched objects contribute: the model's Services and backends, and the records of the DNS zone.
//!
//! Upstream: `pkg/proxy`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use controller_runtime::ObjectKey;
use controller_runtime::panics::{self, Quarantine};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::dns::{self, DnsResolver};
use crate::model::{self, Frontend, LocalHost, NamespaceBudgets, ServiceExposure, ServiceId, ServiceModel};
use crate::node_addresses::NodeAddresses;

/// The name of the proxy in the count of panics.
pub const COMPONENT: &str = "service-proxy";

/// The state that follows from the watched objects. An object whose conversion panics keeps its earlier state. One that
/// panics twice while it changes the state counts as absent.
pub struct ProxyInputs {
    state: ServiceModel,
    resolver: Arc<DnsResolver>,
    /// The Service of each EndpointSlice. A slice can move to another Service, and a deletion names only the slice.
    slice_owners: BTreeMap<ObjectKey, ServiceId>,
    /// The slices with many ports, which can lose and regain their place in the budget of their namespace.
    wide_slices: BTreeMap<ObjectKey, Arc<EndpointSlice>>,
    budgets: NamespaceBudgets,
    uids: BTreeMap<ServiceId, String>,
    /// What the owner of a Service must know about it, under an empty name, or about one of its slices.
    remarks: BTreeMap<(ServiceId, String), &'static str>,
    quarantine: Quarantine,
    changed: BTreeSet<ServiceId>,
    /// The number of changes of slices that are not counted in the metrics yet.
    slice_changes: u64,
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

const SET_ASIDE: &str =
    "is not served because it causes panics; create it again, and report the log of a node";

const SHORTENED: &str = "has too many addresses and ports, and only some addresses are used; use fewer ports";
const LEFT_OUT: &str = "is not used, because the slices of its namespace together have too many addresses and ports; use fewer ports";

impl ProxyInputs {
    pub fn new(state: ServiceModel, resolver: Arc<DnsResolver>, quarantine: Quarantine) -> Self {
        Self {
            state,
            resolver,
            slice_owners: BTreeMap::new(),
            wide_slices: BTreeMap::new(),
            budgets: NamespaceBudgets::default(),
            uids: BTreeMap::new(),
            remarks: BTreeMap::new(),
            quarantine,
            changed: BTreeSet::new(),
            slice_changes: 0,
            causes: Vec::new(),
            started: SystemTime::now(),
            is_complete: false,
            is_leaving: false,
        }
    }

    /// Declares that all existing objects have been added, so that the resolver knows which names do not exist.
    pub fn complete(&mut self) {
        if !self.is_complete {
            self.resolver.complete_zone();
            self.is_complete = true;
        }
    }

    /// Adds or replaces a Service; `None` removes it.
    pub fn set_service(&mut self, key: &ObjectKey, service: Option<&Service>) {
        let id = ServiceId {
            namespace: key.namespace.clone(),
            name: key.name.clone(),
        };

        let uid = service.map(|service| service.metadata.uid.clone().unwrap_or_default());
        let is_set_aside = uid.as_ref().is_some_and(|uid| self.quarantine.has(uid));
        let service = service.filter(|_| !is_set_aside);

        let convert = || {
            (
                service.map(dns::records_of_service),
                service.and_then(model::service),
            )
        };

        let Some((records, service)) = panics::contain(COMPONENT, key, convert) else {
            return;
        };

        self.remark(&id, "", is_set_aside.then_some(SET_ASIDE));
        self.uids.remove(&id);
        self.uids.extend(uid.clone().map(|uid| (id.clone(), uid)));

        self.quarantine.blaming(&uid.unwrap_or_default(), key, || {
            #[cfg(test)]
            assert!(service.is_none() || key.name != "panicking", "an injected fault");
            self.resolver.update(|zone| zone.set_service(&id, records));
            self.changed.extend(self.state.set_service(id, service));
        });
    }

    /// Follows the Node object of this node.
    pub fn set_node(&mut self, _: &ObjectKey, node: Option<&Node>) {
        let Some(node) = node else { return };
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());

        self.is_leaving = node.metadata.deletion_timestamp.is_some()
            || taints.any(|taint| taint.key == "ToBeDeletedByClusterAutoscaler");

        let label = |name: &str| node.metadata.labels.as_ref()?.get(name);
        let zone = label("topology.kubernetes.io/zone").cloned().unwrap_or_default();
        let is_excluded = label(crate::views::EXCLUDED_FROM_BALANCERS).is_some();

        if zone != self.state.zone || is_excluded != self.state.is_excluded {
            self.state.zone = zone;
            self.state.is_excluded = is_excluded;
            self.mark_all_changed();
        }
    }

    /// Follows the addresses of all nodes.
    pub fn set_node_addresses(&mut self, key: &ObjectKey, node: Option<&NodeAddresses>) {
        let addresses = node.map(NodeAddresses::all).unwrap_or_default();
        let resolver = node.map(NodeAddresses::resolver);
        self.resolver.nodes.set(&key.name, resolver);

        self.changed
            .extend(self.state.set_node_addresses(&key.name, addresses));
    }

    /// Tells the fallback of the resolver to add its rules again.
    pub fn note_replaced_table(&self) {
        self.resolver.nodes.table_replaced.notify_one();
    }

    pub fn set_local_host(&mut self, host: LocalHost) {
        self.changed.extend(self.state.set_local_host(host));
    }

    pub fn exposure(&self, id: &ServiceId) -> ServiceExposure {
        self.state.exposure(id)
    }

    /// Adds or replaces an EndpointSlice; `None` removes it. A slice without a Service counts as removed.
    pub fn set_slice(&mut self, key: &ObjectKey, slice: Option<&EndpointSlice>) {
        self.slice_changes += 1;
        let cause = slice.and_then(cause).filter(|cause| *cause > self.started);

        self.causes
            .extend(cause.filter(|_| self.causes.len() < CAUSES_MAX));

        let weight = slice.and_then(model::weight_of_slice);
        let was_wide = self.wide_slices.remove(key).is_some();

        self.wide_slices.extend(
            weight
                .and(slice)
                .map(|slice| (key.clone(), Arc::new(slice.clone()))),
        );

        if was_wide || weight.is_some() {
            for name in self.budgets.set(&key.namespace, &key.name, weight) {
                let other = ObjectKey::new(&key.namespace, &name);

                if let Some(slice) = self.wide_slices.get(&other).filter(|_| other != *key).cloned() {
                    self.apply_slice(&other, Some(&slice));
                }
            }
        }

        self.apply_slice(key, slice);
    }

    fn apply_slice(&mut self, key: &ObjectKey, slice: Option<&EndpointSlice>) {
        let is_left_out = self.budgets.is_left_out(&key.namespace, &key.name);

        let uid = slice
            .and_then(|slice| slice.metadata.uid.as_deref())
            .unwrap_or_default();

        let is_set_aside = slice.is_some() && self.quarantine.has(uid);

        let convert = || {
            let limited = match is_left_out {
                true => Some(EndpointSlice {
                    endpoints: None,
                    ..slice?.clone()
                }),
                false => model::limited(slice?),
            };

            let slice = limited.as_ref().or(slice)?;

            Some((
                model::slice(slice)?,
                dns::records_of_slice(slice),
                limited.is_some(),
            ))
        };

        let Some(converted) = panics::contain(COMPONENT, key, convert) else {
            return;
        };

        self.quarantine.clone().blaming(uid, key, || {
            let owner = converted
                .as_ref()
                .map(|(slice, ..)| &slice.service)
                .filter(|_| !is_set_aside);

            if let Some(previous) = self
                .slice_owners
                .remove(key)
                .filter(|previous| Some(previous) != owner)
            {
                self.resolver
                    .update(|zone| zone.set_slice(&previous, &key.name, Vec::new()));

                self.changed.extend(self.state.remove_slice(&previous, &key.name));
                self.remark(&previous, &key.name, None);
                self.changed.insert(previous);
            }

            let Some((slice, records, is_limited)) = converted else {
                return;
            };

            let owner = slice.service.clone();

            if !is_set_aside {
                self.resolver
                    .update(|zone| zone.set_slice(&owner, &key.name, records));

                self.changed.extend(self.state.set_slice(slice));
            }

            let limit = is_limited.then_some(if is_left_out { LEFT_OUT } else { SHORTENED });
            self.remark(&owner, &key.name, is_set_aside.then_some(SET_ASIDE).or(limit));
            self.slice_owners.insert(key.clone(), owner.clone());
            self.changed.insert(owner);
        });
    }

    fn remark(&mut self, id: &ServiceId, slice: &str, remark: Option<&'static str>) {
        let key = (id.clone(), slice.to_owned());
        self.remarks.remove(&key);
        self.remarks.extend(remark.map(|remark| (key, remark)));
    }

    /// Says what is left out of a Service. Of the remarks about its slices, only the first is given.
    pub fn omissions(&self, id: &ServiceId) -> Vec<String> {
        let first = self.remarks.range((id.clone(), String::new())..).next();

        let remark = first
            .filter(|((owner, _), _)| owner == id)
            .map(|((_, slice), remark)| match slice.as_str() {
                "" => format!("the Service {remark}"),
                slice => format!("the EndpointSlice {slice} {remark}"),
            });

        remark.into_iter().chain(self.state.omissions(id)).collect()
    }

    pub fn uid(&self, id: &ServiceId) -> Option<&str> {
        self.uids.get(id).map(String::as_str)
    }

    /// The Services whose frontends may have changed since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<ServiceId> {
        std::mem::take(&mut self.changed)
    }

    /// The number of changes of EndpointSlices since the last call.
    pub fn take_slice_changes(&mut self) -> u64 {
        std::mem::take(&mut self.slice_changes)
    }

    /// How long ago the causes of the changes since the last call were.
    pub fn take_ages(&mut self) -> Vec<Duration> {
        let now = SystemTime::now();

        // A cause in the future comes from a clock that is ahead.
        self.causes
            .drain(..)
            .map(|cause| now.duration_since(cause).unwrap_or_default())
            .collect()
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
    use crate::dns::DnsZone;
    use crate::model::FrontendBackends;

    fn service() -> Service {
        let port = ServicePort {
            port: 80,
            ..ServicePort::default()
        };

        let spec = ServiceSpec {
            cluster_ip: Some("10.96.0.7".into()),
            ports: Some(vec![port]),
            ..ServiceSpec::default()
        };

        Service {
            metadata: metadata("web"),
            spec: Some(spec),
            status: None,
        }
    }

    fn slice(owner: &str) -> EndpointSlice {
        let mut metadata = metadata("web-1");

        metadata.labels = Some(BTreeMap::from([(
            "kubernetes.io/service-name".into(),
            owner.into(),
        )]));

        EndpointSlice {
            metadata,
            address_type: "IPv4".into(),
            endpoints: Some(vec![Endpoint {
                addresses: vec!["10.244.0.5".into()],
                ..Endpoint::default()
            }]),
            ports: Some(vec![EndpointPort {
                port: Some(8080),
                ..EndpointPort::default()
            }]),
        }
    }

    fn metadata(name: &str) -> ObjectMeta {
        ObjectMeta {
            name: Some(name.into()),
            namespace: Some("ns".into()),
            ..ObjectMeta::default()
        }
    }

    fn inputs(quarantine: Quarantine) -> ProxyInputs {
        ProxyInputs::new(
            ServiceModel::default(),
            Arc::new(DnsResolver::new(DnsZone::new("cluster.local"), Vec::new())),
            quarantine,
        )
    }

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new("ns", name)
    }

    /// Checks how many backends the Service has, and which Services have changed.
    fn check(inputs: &mut ProxyInputs, backends: usize, changed: &str) {
        let id = ServiceId {
            namespace: "ns".into(),
            name: "web".into(),
        };

        let frontends = inputs.frontends(&id, "node");

        let found = match frontends.first().map(|frontend| &frontend.internal) {
            Some(FrontendBackends::To(found)) => found.len(),
            _ => 0,
        };

        let names: Vec<String> = inputs.take_changed().into_iter().map(|id| id.name).collect();
        assert_eq!((found, names.join(" ").as_str()), (backends, changed));
    }

    #[test]
    fn a_slice_contributes_to_the_service_that_its_label_names() {
        let mut inputs = inputs(Quarantine::default());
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

    #[test]
    fn slices_with_many_ports_share_the_budget_of_their_namespace() {
        let mut inputs = inputs(Quarantine::default());

        let wide = |owner: &str, name: &str, addresses: u32| {
            let port = |port| EndpointPort {
                name: Some(format!("p{port}")),
                port: Some(port),
                ..Default::default()
            };

            let endpoint = |at: u32| Endpoint {
                addresses: vec![format!("10.244.1.{at}")],
                ..Endpoint::default()
            };

            let mut slice = slice(owner);
            slice.metadata.name = Some(name.into());
            slice.ports.get_or_insert_default().extend((1..1000).map(port));

            EndpointSlice {
                endpoints: Some((0..addresses).map(endpoint).collect()),
                ..slice
            }
        };

        inputs.set_service(&key("web"), Some(&service()));
        inputs.set_slice(&key("web-1"), Some(&wide("web", "web-1", 100)));
        inputs.set_slice(&key("other-1"), Some(&wide("other", "other-1", 80)));
        check(&mut inputs, 100, "other web");
        inputs.set_slice(&key("other-2"), Some(&wide("other", "other-2", 80)));
        check(&mut inputs, 0, "other web");

        let id = ServiceId {
            namespace: "ns".into(),
            name: "web".into(),
        };

        assert_eq!(
            inputs.omissions(&id),
            [format!("the EndpointSlice web-1 {LEFT_OUT}")]
        );

        inputs.set_slice(&key("other-2"), None);
        check(&mut inputs, 100, "other web");
    }

    #[test]
    fn a_service_that_breaks_the_state_is_left_out_of_the_third_attempt() {
        let quarantine = Quarantine::default();
        let mut bad = service();
        bad.metadata.uid = Some("bad".into());

        let attempt = || {
            let mut inputs = inputs(quarantine.clone());
            inputs.set_service(&key("panicking"), Some(&bad));
            inputs.set_service(&key("web"), Some(&service()));
            inputs.set_slice(&key("web-1"), Some(&slice("web")));
            inputs
        };

        let [None, None, Some(mut inputs)] = [(); 3].map(|()| panics::contain("test", "", attempt)) else {
            panic!("only the third attempt succeeds");
        };

        check(&mut inputs, 1, "panicking web");

        let id = ServiceId {
            namespace: "ns".into(),
            name: "panicking".into(),
        };

        assert_eq!(inputs.omissions(&id), [format!("the Service {SET_ASIDE}")]);
    }
}
