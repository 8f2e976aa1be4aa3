//! Finds the servers behind a Service, for requests of the API server itself.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/proxy`.

use crate::resources::catalog::Catalog;
use crate::resources::storage::codec::Codec;
use crate::resources::storage::objects::Objects;
use kinds::tree;
use raft_store::{Seams, Store};
use schema::Tree;
use schema::go::quote;

/// The Services of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Services<'a> {
    pub(crate) store: &'a Store,
    pub(crate) codec: &'a Codec,
    pub(crate) catalog: &'a Catalog,
    pub(crate) seams: &'a Seams,
}

impl Services<'_> {
    /// The address behind a port of a Service: its external name, or one of its endpoints.
    pub(crate) fn address(&self, namespace: &str, name: &str, port: i64) -> Result<(String, u16), String> {
        let view = self.store.view();
        let objects = Objects { codec: self.codec, catalog: self.catalog, view: &view };
        let service = objects.core("services", namespace, name);
        let service = service.ok_or_else(|| format!("service {} not found", quote(name)))?;
        let endpoints = objects.core("endpoints", namespace, name).unwrap_or_default();
        resolve(&service, &endpoints, port, self.seams.random.next())
    }
}

/// The address for a port of a Service: its external name, or one of its endpoints by the random number.
fn resolve(service: &Tree, endpoints: &Tree, port: i64, random: u64) -> Result<(String, u16), String> {
    let name = quote(tree::str_at(service, "metadata.name"));
    let no_port = || format!("no service port {port} found for service {name}");
    if tree::str_at(service, "spec.type") == "ExternalName" {
        let number = u16::try_from(port).map_err(|_| no_port())?;
        return Ok((tree::str_at(service, "spec.externalName").to_owned(), number));
    }
    let found =
        tree::list_at(service, "spec.ports").iter().find(|own| tree::int_at(own, "port") == Some(port));
    let port_name = tree::str_at(found.ok_or_else(no_port)?, "name");
    let mut addresses = Vec::new();
    for subset in tree::list_at(endpoints, "subsets") {
        let port = tree::list_at(subset, "ports").iter().find(|own| tree::str_at(own, "name") == port_name);
        let number =
            port.and_then(|port| tree::int_at(port, "port")).and_then(|port| u16::try_from(port).ok());
        let Some(number) = number else { continue };
        let ips = tree::list_at(subset, "addresses").iter().map(|address| tree::str_at(address, "ip"));
        addresses.extend(ips.map(|ip| (ip.to_owned(), number)));
    }
    if addresses.is_empty() {
        return Err(format!("no endpoints available for service {name}"));
    }
    let at = usize::try_from(random % addresses.len() as u64).unwrap_or(0);
    Ok(addresses.swap_remove(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn services_are_resolved_to_endpoints_of_the_named_port() {
        let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"name": "web", "port": 443}]}});
        let endpoints = json!({"subsets": [
            {"addresses": [{"ip": "10.0.0.1"}], "ports": [{"name": "other", "port": 1}]},
            {"addresses": [{"ip": "10.0.0.2"}, {"ip": "10.0.0.3"}], "ports": [{"name": "web", "port": 8443}]},
        ]});
        let check = |endpoints: &Tree, port, random, expect: Result<(&str, u16), &str>| {
            let expect = expect.map(|(ip, port)| (ip.to_owned(), port)).map_err(str::to_owned);
            assert_eq!(resolve(&service, endpoints, port, random), expect);
        };
        check(&endpoints, 443, 0, Ok(("10.0.0.2", 8443)));
        check(&endpoints, 443, 1, Ok(("10.0.0.3", 8443)));
        check(&endpoints, 80, 0, Err("no service port 80 found for service \"s\""));
        check(&Tree::Null, 443, 0, Err("no endpoints available for service \"s\""));
        let external = json!({"spec": {"type": "ExternalName", "externalName": "localhost"}});
        assert_eq!(resolve(&external, &Tree::Null, 9443, 0), Ok(("localhost".to_owned(), 9443)));
    }
}
