//! Finds the servers behind a Service, for requests of the API server itself.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/proxy`.

use super::reach::EgressScope;
use super::slice_index::{EndpointSliceIndex, is_slice_of};
use crate::resources::catalog::Catalog;
use crate::resources::storage::codec::StorageCodec;
use crate::resources::storage::objects::StoredObjectView;
use kinds::tree;
use mvcc::Entry;
use raft_store::{Env, Store};
use schema::Tree;
use schema::go::quote;
use std::sync::Arc;

/// Number of endpoints that one call tries; that of upstream's checks of an aggregated server.
const ATTEMPTS_MAX: usize = 5;

/// The Services of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct EndpointResolver<'a> {
    pub(crate) store: &'a Store,
    pub(crate) codec: &'a StorageCodec,
    pub(crate) catalog: &'a Catalog,
    pub(crate) env: &'a Env,
    pub(crate) slices: &'a EndpointSliceIndex,
    pub(crate) reach: EgressScope,
}

impl EndpointResolver<'_> {
    /// Why a copy does not connect to a Service, if that leads out of the cluster.
    pub(crate) fn refusal(&self, namespace: &str, name: &str) -> Option<&'static str> {
        let why = self.reach.refusal()?;

        if self.reach == EgressScope::Nothing {
            return Some(why);
        }

        let view = self.store.view();

        let objects = StoredObjectView {
            codec: self.codec,
            catalog: self.catalog,
            view: &view,
        };

        let service = objects.core("services", namespace, name)?;

        let has_pod = |port: &Tree| {
            let serving = serving_endpoints(&objects, self.slices, &service, tree::str_at(port, "name"));

            serving
                .iter()
                .any(|endpoint| is_pod(&objects, namespace, endpoint))
        };

        let is_inside = tree::str_at(&service, "spec.type") != "ExternalName"
            && (!tree::entries_at(&service, "spec.selector").is_empty()
                || tree::list_at(&service, "spec.ports").iter().any(has_pod));

        (!is_inside).then_some(why)
    }

    /// The address behind a port of a Service: its external name, or one of its endpoints.
    pub(crate) fn address(&self, namespace: &str, name: &str, port: i64) -> Result<(String, u16), String> {
        self.addresses(namespace, name, port)
            .map(|mut addresses| addresses.swap_remove(0))
    }

    /// The same with some further endpoints. The list is not empty.
    pub(crate) fn addresses(
        &self,
        namespace: &str,
        name: &str,
        port: i64,
    ) -> Result<Vec<(String, u16)>, String> {
        if let Some(why) = self.refusal(namespace, name) {
            return Err(why.to_owned());
        }

        let view = self.store.view();

        let objects = StoredObjectView {
            codec: self.codec,
            catalog: self.catalog,
            view: &view,
        };

        let service = objects.core("services", namespace, name);
        let service = service.ok_or_else(|| format!("service {} not found", quote(name)))?;
        let no_port = || format!("no service port {port} found for service {}", quote(name));

        if tree::str_at(&service, "spec.type") == "ExternalName" && self.reach == EgressScope::Anywhere {
            let number = u16::try_from(port).map_err(|_| no_port())?;

            return Ok(vec![(
                tree::str_at(&service, "spec.externalName").to_owned(),
                number,
            )]);
        }

        let mut ports = tree::list_at(&service, "spec.ports").iter();

        let found = ports
            .find(|own| tree::int_at(own, "port") == Some(port))
            .ok_or_else(no_port)?;

        let mut serving = serving_endpoints(&objects, self.slices, &service, tree::str_at(found, "name"));

        serving
            .retain(|endpoint| self.reach == EgressScope::Anywhere || is_pod(&objects, namespace, endpoint));

        if serving.is_empty() {
            return Err(format!("no endpoints available for service {}", quote(name)));
        }

        let at = usize::try_from(self.env.random.next() % serving.len() as u64).unwrap_or(0);
        serving.rotate_left(at);
        serving.truncate(ATTEMPTS_MAX);

        let simulation = |endpoint: &ResolvedEndpoint| {
            objects.simulation(namespace, tree::str_at(&endpoint.target, "name"))
        };

        let refusal = simulation(&serving[0]);
        serving.retain(|endpoint| simulation(endpoint).is_none());

        match refusal.filter(|_| serving.is_empty()) {
            Some(why) => Err(why),
            None => Ok(serving
                .into_iter()
                .map(|endpoint| (endpoint.host, endpoint.port))
                .collect()),
        }
    }
}

/// An endpoint with one of its ports.
pub(crate) struct ResolvedEndpoint {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Its `targetRef`.
    pub(crate) target: Tree,
}

/// The ready endpoints of a Service that have the named port; those of its first IP family if there are any. `None` if the
/// Service has neither slices nor Endpoints.
pub(crate) fn ready_endpoints(
    objects: &StoredObjectView<'_>,
    slices: &EndpointSliceIndex,
    service: &Tree,
    port_name: &str,
) -> Option<Vec<ResolvedEndpoint>> {
    endpoints(objects, slices, service, port_name, is_ready)
}

/// The endpoints that the cluster IP leads to, through which upstream connects: the ready ones, or else those that still serve
/// while they terminate.
fn serving_endpoints(
    objects: &StoredObjectView<'_>,
    slices: &EndpointSliceIndex,
    service: &Tree,
    port_name: &str,
) -> Vec<ResolvedEndpoint> {
    let ready = ready_endpoints(objects, slices, service, port_name).filter(|ready| !ready.is_empty());

    ready
        .or_else(|| endpoints(objects, slices, service, port_name, is_draining))
        .unwrap_or_default()
}

/// An endpoint without the condition counts as ready.
fn is_ready(endpoint: &Tree) -> bool {
    endpoint["conditions"]["ready"] != false
}

fn is_draining(endpoint: &Tree) -> bool {
    endpoint["conditions"]["terminating"] == true && endpoint["conditions"]["serving"] != false
}

fn endpoints(
    objects: &StoredObjectView<'_>,
    slices: &EndpointSliceIndex,
    service: &Tree,
    port_name: &str,
    is_wanted: fn(&Tree) -> bool,
) -> Option<Vec<ResolvedEndpoint>> {
    let [namespace, name, uid] =
        ["metadata.namespace", "metadata.name", "metadata.uid"].map(|path| tree::str_at(service, path));

    let kind = objects.catalog.find("discovery.k8s.io", "v1", "endpointslices")?;

    let family = tree::strings_at(service, "spec.ipFamilies")
        .first()
        .copied()
        .unwrap_or_default();

    let read = |entries: &[&Arc<Entry>]| {
        let slices = entries
            .iter()
            .filter_map(|entry| objects.codec.tree(kind, entry, entry.revision).ok());

        let (first, others): (Vec<Tree>, Vec<Tree>) =
            slices.partition(|slice| slice["addressType"] == family);

        let ready = of_slices(&first, port_name, is_wanted);

        if ready.is_empty() {
            of_slices(&others, port_name, is_wanted)
        } else {
            ready
        }
    };

    // The slices of the controller are tried first, because the index of owners needs no lock.
    let owned: Vec<_> = objects
        .view
        .by_owner(uid)
        .filter(|entry| is_slice_of(entry, namespace, name))
        .collect();

    let ready = read(&owned);

    if !ready.is_empty() {
        return Some(ready);
    }

    let all = slices.of(objects.view, namespace, name);

    if all.is_empty() {
        // No controller has mirrored them yet, or they ask not to be mirrored.
        return objects
            .core("endpoints", namespace, name)
            .map(|endpoints| of_subsets(&endpoints, port_name));
    }

    Some(read(&all))
}

/// Whether an endpoint is a pod of the namespace. Endpoints can be written by hand, and neither the proxy nor a copy of
/// a cluster may reach other addresses.
pub(crate) fn is_pod(objects: &StoredObjectView<'_>, namespace: &str, endpoint: &ResolvedEndpoint) -> bool {
    if tree::str_at(&endpoint.target, "namespace") != namespace {
        return false;
    }

    let pod = objects.core("pods", namespace, tree::str_at(&endpoint.target, "name"));

    pod.is_some_and(|pod| {
        tree::list_at(&pod, "status.podIPs")
            .iter()
            .any(|own| tree::str_at(own, "ip") == endpoint.host)
    })
}

fn of_slices(slices: &[Tree], port_name: &str, is_wanted: fn(&Tree) -> bool) -> Vec<ResolvedEndpoint> {
    let mut ready = Vec::new();

    for slice in slices {
        let Some(port) = number_of(slice, port_name) else {
            continue;
        };

        for endpoint in tree::list_at(slice, "endpoints") {
            if let Some(host) = endpoint["addresses"][0].as_str()
                && is_wanted(endpoint)
            {
                ready.push(ResolvedEndpoint {
                    host: host.to_owned(),
                    port,
                    target: endpoint["targetRef"].clone(),
                });
            }
        }
    }

    ready
}

/// The ready addresses of an Endpoints object that have the named port.
pub(crate) fn of_subsets(endpoints: &Tree, port_name: &str) -> Vec<ResolvedEndpoint> {
    let mut ready = Vec::new();

    for subset in tree::list_at(endpoints, "subsets") {
        let Some(port) = number_of(subset, port_name) else {
            continue;
        };

        ready.extend(
            tree::list_at(subset, "addresses")
                .iter()
                .map(|address| ResolvedEndpoint {
                    host: tree::str_at(address, "ip").to_owned(),
                    port,
                    target: address["targetRef"].clone(),
                }),
        );
    }

    ready
}

/// The number of a port of a slice or a subset.
fn number_of(owner: &Tree, port_name: &str) -> Option<u16> {
    let port = tree::list_at(owner, "ports")
        .iter()
        .find(|port| tree::str_at(port, "name") == port_name)?;

    u16::try_from(tree::int_at(port, "port")?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn shown(ready: Vec<ResolvedEndpoint>) -> Vec<String> {
        ready
            .into_iter()
            .map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port))
            .collect()
    }

    #[test]
    fn only_ready_endpoints_with_the_named_port_are_used() {
        let web = json!([{"name": "web", "port": 8443}]);

        let endpoints = json!({"subsets": [
            {"addresses": [{"ip": "10.0.0.1"}], "ports": [{"name": "other", "port": 1}]},
            {"addresses": [{"ip": "10.0.0.2"}], "notReadyAddresses": [{"ip": "10.0.0.3"}], "ports": web},
        ]});

        assert_eq!(shown(of_subsets(&endpoints, "web")), ["10.0.0.2:8443"]);

        let slices = [
            json!({"ports": [{"name": "web"}], "endpoints": [{"addresses": ["10.0.0.1"]}]}),
            json!({"ports": web, "endpoints": [
                {"addresses": ["10.0.0.2", "10.0.0.9"]},
                {"addresses": ["10.0.0.3"], "conditions": {"ready": false}},
                {"addresses": ["10.0.0.4"], "conditions": {"ready": true}},
            ]}),
        ];

        assert_eq!(
            shown(of_slices(&slices, "web", is_ready)),
            ["10.0.0.2:8443", "10.0.0.4:8443"]
        );

        assert!(of_slices(&slices, "other", is_ready).is_empty());
    }
}
