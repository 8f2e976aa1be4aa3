//! Selectors with many terms, and DNS queries with many names or large answers.

use std::net::IpAddr;
use std::sync::Arc;

use netproxy::dns::{self, DnsZone, EndpointRecord, QueryOutcome, ServiceRecords};
use netproxy::model::{Protocol, ServiceId};
use schema::selectors::{fields, labels};

use super::server::{JSON, SERVER};
use super::{pick, size, within};
use crate::mutate::SplitMix64;

/// The longest URL that the server reads, without the path.
const QUERY_BYTES_MAX: usize = 60_000;

/// Parses and matches a selector, alone and in a list request. `#` stands for the number of a term.
pub(super) fn selectors(numbers: &mut SplitMix64) {
    let [open, term, close] = pick(
        numbers,
        &[
            ["", "a#=b,", "a=b"],
            ["", "a,", "a"],
            ["", "!a#,", "a"],
            ["a in (", "v#,", "v)"],
            ["a notin (", ",", ")"],
            ["", "a in (b,c),", "a"],
            ["", "metadata.name!=#,", "metadata.name!=a"],
            ["metadata.name=", "\\,", "a"],
            ["", "(", ")"],
            ["", "-#=-,", "a"],
        ],
    );

    let terms = (0..size(numbers) / (term.len() + 3)).map(|number| term.replace('#', &number.to_string()));
    let text = [open, &*terms.collect::<String>(), close].concat();
    println!("{} bytes: {text:.100}", text.len());

    within(text.len(), || {
        let _ = labels::ParsedLabelSelector::parse(&text).map(|selector| selector.matches(|_| Some("b")));
        let _ = fields::FieldSelector::parse(&text).map(|selector| selector.matches(|_| Some("b")));
    });

    let escaped = text.replace(' ', "+").replace('\\', "%5C");

    for parameter in ["labelSelector", "fieldSelector"]
        .into_iter()
        .filter(|_| escaped.len() <= QUERY_BYTES_MAX)
    {
        let path = format!("/apis/rbac.authorization.k8s.io/v1/clusterroles?{parameter}={escaped}");
        let (code, _) = SERVER.send("GET", &path, [JSON; 2], Vec::new(), 0);
        assert!(matches!(code, 200 | 400), "{code}");
    }
}

/// A query whose names point to each other, for a headless Service with many endpoints and ports.
pub(super) fn dns(numbers: &mut SplitMix64) {
    let bytes = size(numbers);
    let query = query(numbers, bytes.min(usize::from(u16::MAX)));
    let (ports, endpoints) = *pick(numbers, &[(1, bytes / 40), (100, 1000.min(bytes / 40))]);

    println!(
        "{endpoints} endpoints with {ports} ports, {} bytes: {}",
        query.len(),
        query[..query.len().min(80)].escape_ascii()
    );

    within(query.len() + bytes, || {
        let ports: Arc<[_]> = (0..ports)
            .map(|port| (format!("p{port}"), Protocol::Tcp, port + 1))
            .collect();

        let endpoint = |number: usize| EndpointRecord {
            address: IpAddr::from([10, (number >> 16) as u8, (number >> 8) as u8, number as u8]),
            hostname: format!("e{number}"),
            ready: true,
            ports: ports.clone(),
        };

        let mut zone = DnsZone::new("cluster.local");

        let id = ServiceId {
            namespace: "ns".into(),
            name: "web".into(),
        };

        zone.set_service(
            &id,
            Some(ServiceRecords {
                ports: ports.to_vec(),
                ..ServiceRecords::default()
            }),
        );

        zone.set_slice(&id, "one", (0..endpoints).map(endpoint).collect());

        for (is_datagram, bytes_max) in [(true, 1232), (false, usize::from(u16::MAX))] {
            if let QueryOutcome::Reply(reply) = dns::answer(&zone, &query, is_datagram) {
                assert!(reply.len() <= bytes_max, "{} bytes", reply.len());
                hickory_proto::op::Message::from_vec(&reply).expect("a client can decode the reply");
            }
        }
    });
}

/// One question, and further questions or records. Their names point to the first name, to the one before, or to themselves.
fn query(numbers: &mut SplitMix64, bytes: usize) -> Vec<u8> {
    const HEADER_BYTES: u16 = 12;
    let long = format!("{}svc.cluster.local", "a.".repeat(110));

    let name = *pick(
        numbers,
        &[
            "web.ns.svc.cluster.local",
            "_p0._tcp.web.ns.svc.cluster.local",
            &long,
        ],
    );

    let section = numbers.below(4);
    let pointing = numbers.below(3);
    let more = *pick(numbers, &[0, bytes / 13]) as u16;
    let mut counts = [1, 0, 0, 0];
    counts[section] += *pick(numbers, &[more, more, u16::MAX - 1]);

    let mut query = [[7, 0x100], [counts[0], counts[1]], [counts[2], counts[3]]]
        .concat()
        .into_iter()
        .flat_map(u16::to_be_bytes)
        .collect::<Vec<u8>>();

    for label in name.split('.').chain([""]) {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }

    query.extend([0, *pick(numbers, &[1, 33, 255]), 0, 1]);
    let mut before = HEADER_BYTES;

    for _ in 0..more {
        let here = query.len().min(0x3fff) as u16;
        query.extend((0xc000 | [HEADER_BYTES, before, here][pointing]).to_be_bytes());
        query.extend(&[0, 10, 0, 1, 0, 0, 0, 0, 0, 0][..if section == 0 { 4 } else { 10 }]);
        before = if here < 0x3fff { here } else { before };
    }

    query
}
