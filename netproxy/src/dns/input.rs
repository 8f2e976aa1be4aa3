//! Converts the API's Services and EndpointSlices to DNS records.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::zone::{EndpointRecord, ServiceRecords};
use crate::model::{Protocol, protocol, stored_address};

/// Returns the records of a Service.
pub fn records_of_service(service: &Service) -> ServiceRecords {
    let Some(spec) = &service.spec else {
        return ServiceRecords::default();
    };

    if spec.type_.as_deref() == Some("ExternalName") {
        return ServiceRecords {
            external_name: spec.external_name.clone(),
            ..ServiceRecords::default()
        };
    }

    let addresses = spec.cluster_ips.iter().flatten().chain(spec.cluster_ip.iter());
    let mut addresses: Vec<IpAddr> = addresses.filter_map(|text| stored_address(text)).collect();
    addresses.sort();
    addresses.dedup();

    let ports = spec.ports.iter().flatten().filter_map(|port| {
        let number = u16::try_from(port.port).ok()?;

        Some((
            port.name.clone().unwrap_or_default(),
            protocol(port.protocol.as_deref())?,
            number,
        ))
    });

    ServiceRecords {
        addresses,
        ports: ports.collect(),
        external_name: None,
        publish_not_ready: spec.publish_not_ready_addresses == Some(true),
    }
}

/// Returns the records of the endpoints in an EndpointSlice.
pub fn records_of_slice(slice: &EndpointSlice) -> Vec<EndpointRecord> {
    let ports: Arc<[(String, Protocol, u16)]> = slice
        .ports
        .iter()
        .flatten()
        .filter_map(|port| {
            let number = u16::try_from(port.port?).ok()?;

            Some((
                port.name.clone().unwrap_or_default(),
                protocol(port.protocol.as_deref())?,
                number,
            ))
        })
        .collect();

    let endpoints = slice.endpoints.iter().flatten().flat_map(|endpoint| {
        let ready = endpoint
            .conditions
            .as_ref()
            .and_then(|conditions| conditions.ready)
            != Some(false);

        endpoint
            .addresses
            .iter()
            .filter_map(|text| stored_address(text))
            .map(move |address| (endpoint, ready, address))
    });

    let records = endpoints.map(|(endpoint, ready, address)| EndpointRecord {
        address,
        hostname: endpoint.hostname.clone().unwrap_or_else(|| hostname_of(address)),
        ready,
        ports: ports.clone(),
    });

    records.collect()
}

/// The hostname of an endpoint that has none: its address with dashes. A name cannot end with a dash.
fn hostname_of(address: IpAddr) -> String {
    let dashed = address.to_string().replace(['.', ':'], "-");

    if dashed.ends_with('-') {
        dashed + "0"
    } else {
        dashed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_without_hostname_is_named_after_its_address() {
        let name = |address: &str| hostname_of(address.parse().expect("an address"));
        assert_eq!(name("10.244.0.6"), "10-244-0-6");
        assert_eq!(name("fd00::1"), "fd00--1");
        assert_eq!(name("fd00::"), "fd00--0");
    }
}
