//! Checks the answers of a small zone.

use super::*;

fn zone() -> DnsZone {
    let mut zone = DnsZone::new("cluster.local");

    let id = |name: &str| ServiceId {
        namespace: "ns".into(),
        name: name.into(),
    };

    let address = |text: &str| text.parse::<IpAddr>().expect("an address");

    zone.set_service(
        &id("web"),
        Some(ServiceRecords {
            addresses: vec![address("10.96.0.7"), address("fd00::7")],
            ports: vec![("http".into(), Protocol::Tcp, 80)],
            ..ServiceRecords::default()
        }),
    );

    zone.set_service(
        &id("plain"),
        Some(ServiceRecords {
            addresses: vec![address("10.96.0.8")],
            ports: vec![(String::new(), Protocol::Tcp, 80)],
            ..ServiceRecords::default()
        }),
    );

    zone.set_service(&id("db"), Some(ServiceRecords::default()));

    zone.set_service(
        &id("far"),
        Some(ServiceRecords {
            external_name: Some("example.com".into()),
            ..ServiceRecords::default()
        }),
    );

    let endpoint = |host: &str, at: &str, ready| EndpointRecord {
        address: address(at),
        hostname: host.into(),
        ready,
        ports: [("sql".into(), Protocol::Tcp, 5432)].into(),
    };

    let endpoints = vec![
        endpoint("db-0", "10.244.0.5", true),
        endpoint("10-244-0-6", "10.244.0.6", true),
        endpoint("db-2", "10.244.0.7", false),
    ];

    zone.set_slice(&id("db"), "db-1", endpoints);

    zone.set_slice(
        &id("web"),
        "web-1",
        vec![endpoint("10-244-0-8", "10.244.0.8", true)],
    );

    let portless = EndpointRecord {
        ports: [].into(),
        ..endpoint("10-244-0-9", "10.244.0.9", true)
    };

    zone.set_service(&id("idle"), Some(ServiceRecords::default()));
    zone.set_slice(&id("idle"), "idle-1", vec![portless]);
    zone
}

fn check(name: &str, question: QueryType, wanted: &str) {
    let shown = match zone().answer(name, question) {
        ZoneAnswer::NotInZone => "not in zone".to_owned(),
        ZoneAnswer::NoSuchName => "no name".to_owned(),
        ZoneAnswer::Unknown => "unknown".to_owned(),
        ZoneAnswer::Records(records) => {
            let texts: Vec<String> = records
                .iter()
                .map(|data| match data {
                    RecordData::Address(address) => address.to_string(),
                    RecordData::Srv {
                        port, weight, target, ..
                    } => format!("{weight} {port} {target}"),
                    RecordData::Ptr(name)
                    | RecordData::Txt(name)
                    | RecordData::Cname(name)
                    | RecordData::Ns(name) => name.clone(),
                    RecordData::Soa => "soa".to_owned(),
                })
                .collect();

            texts.join(", ")
        }
    };

    assert_eq!(shown, wanted, "{name} {question:?}");
}

#[test]
fn services_with_a_cluster_ip() {
    check("web.ns.svc.cluster.local", QueryType::A, "10.96.0.7");
    check("WEB.ns.svc.Cluster.Local", QueryType::Aaaa, "fd00::7");
    check("web.ns.svc.cluster.local", QueryType::Txt, "");

    // As in CoreDNS, the weight counts both addresses of the target.
    check(
        "web.ns.svc.cluster.local",
        QueryType::Srv,
        "50 80 web.ns.svc.cluster.local",
    );

    check(
        "_http._tcp.web.ns.svc.cluster.local",
        QueryType::Srv,
        "50 80 web.ns.svc.cluster.local",
    );

    check("_http._tcp.web.ns.svc.cluster.local", QueryType::A, "10.96.0.7");

    check(
        "plain.ns.svc.cluster.local",
        QueryType::Srv,
        "100 80 plain.ns.svc.cluster.local",
    );

    check("10-244-0-8.web.ns.svc.cluster.local", QueryType::A, "10.244.0.8");

    check(
        "8.0.244.10.in-addr.arpa",
        QueryType::Ptr,
        "10-244-0-8.web.ns.svc.cluster.local",
    );

    check("_http._udp.web.ns.svc.cluster.local", QueryType::Srv, "no name");
    check("a.web.ns.svc.cluster.local", QueryType::A, "no name");

    check(
        "7.0.96.10.in-addr.arpa",
        QueryType::Ptr,
        "web.ns.svc.cluster.local",
    );
}

#[test]
fn headless_services_have_names_for_their_endpoints() {
    check("db.ns.svc.cluster.local", QueryType::A, "10.244.0.5, 10.244.0.6");
    check("db-0.db.ns.svc.cluster.local", QueryType::A, "10.244.0.5");
    check("10-244-0-6.db.ns.svc.cluster.local", QueryType::A, "10.244.0.6");
    check("db-2.db.ns.svc.cluster.local", QueryType::A, "no name");

    check(
        "_sql._tcp.db.ns.svc.cluster.local",
        QueryType::Srv,
        "50 5432 10-244-0-6.db.ns.svc.cluster.local, 50 5432 db-0.db.ns.svc.cluster.local",
    );

    check("db-0.db.ns.svc.cluster.local", QueryType::Aaaa, "");
    check("7.0.244.10.in-addr.arpa", QueryType::Ptr, "not in zone");
    check("idle.ns.svc.cluster.local", QueryType::A, "10.244.0.9");
    check("idle.ns.svc.cluster.local", QueryType::Srv, "");

    check(
        "5.0.244.10.in-addr.arpa",
        QueryType::Ptr,
        "db-0.db.ns.svc.cluster.local",
    );
}

#[test]
fn other_names() {
    check("far.ns.svc.cluster.local", QueryType::A, "example.com");
    check("10-244-0-9.ns.pod.cluster.local", QueryType::A, "10.244.0.9");
    check("10-244-0-9.nope.pod.cluster.local", QueryType::A, "no name");
    check("dns-version.cluster.local", QueryType::Txt, "1.1.0");
    check("nope.ns.svc.cluster.local", QueryType::A, "no name");
    check("nope.cluster.local", QueryType::A, "no name");
    check("ns.svc.cluster.local", QueryType::A, "");
    check("example.com", QueryType::A, "not in zone");
    check("notcluster.local", QueryType::A, "not in zone");
    check("1.1.168.192.in-addr.arpa", QueryType::Ptr, "not in zone");
}

#[test]
fn removed_services_and_slices_have_no_names() {
    let mut zone = zone();

    let id = ServiceId {
        namespace: "ns".into(),
        name: "db".into(),
    };

    zone.set_slice(&id, "db-1", Vec::new());

    assert_eq!(
        zone.answer("db.ns.svc.cluster.local", QueryType::A),
        ZoneAnswer::NoSuchName
    );

    assert_eq!(
        zone.answer("5.0.244.10.in-addr.arpa", QueryType::Ptr),
        ZoneAnswer::NotInZone
    );

    zone.set_service(&id, None);

    assert_eq!(
        zone.answer("db.ns.svc.cluster.local", QueryType::Srv),
        ZoneAnswer::NoSuchName
    );
}

#[test]
fn an_endpoint_without_ports_keeps_its_names_when_it_moves_to_another_slice() {
    let mut zone = zone();

    let id = ServiceId {
        namespace: "ns".into(),
        name: "db".into(),
    };

    let address = IpAddr::from([10, 244, 0, 5]);

    let moved = EndpointRecord {
        address,
        hostname: "db-0".into(),
        ready: true,
        ports: [].into(),
    };

    zone.set_slice(&id, "db-2", vec![moved]);
    zone.set_slice(&id, "db-1", Vec::new());
    let name = "db-0.db.ns.svc.cluster.local";

    assert_eq!(
        zone.answer(name, QueryType::A),
        ZoneAnswer::Records(vec![RecordData::Address(address)])
    );

    assert_eq!(
        zone.answer("5.0.244.10.in-addr.arpa", QueryType::Ptr),
        ZoneAnswer::Records(vec![RecordData::Ptr(name.into())])
    );
}

#[test]
fn endpoints_and_ports_do_not_multiply_beyond_a_reply() {
    let ports: Arc<[_]> = (1..=20_000)
        .map(|port| (format!("p{port}"), Protocol::Tcp, port))
        .collect();

    let endpoint = |number: u32| EndpointRecord {
        address: number.to_be_bytes().into(),
        hostname: format!("e{number}"),
        ready: true,
        ports: ports.clone(),
    };

    let mut zone = zone();

    let id = ServiceId {
        namespace: "wide".into(),
        name: "db".into(),
    };

    zone.set_service(&id, Some(ServiceRecords::default()));
    zone.set_slice(&id, "one", (0..1000).map(endpoint).collect());

    for (prefix, question, count) in [
        ("", QueryType::A, 1000),
        ("", QueryType::Srv, RECORDS_MAX),
        ("_p20000._tcp.", QueryType::Srv, 1000),
    ] {
        let answer = zone.answer(&format!("{prefix}db.wide.svc.cluster.local"), question);

        assert!(
            matches!(answer, ZoneAnswer::Records(records) if records.len() == count),
            "{prefix} {question:?}"
        );
    }
}

#[test]
fn ipv6_addresses_have_reverse_names_and_pod_names() {
    let reverse_name = format!("7.{}d.f.ip6.arpa", "0.".repeat(29));

    check(&reverse_name, QueryType::Ptr, "web.ns.svc.cluster.local");
    check("fd00--9.ns.pod.cluster.local", QueryType::Aaaa, "fd00::9");
}

#[test]
fn a_service_can_publish_its_unready_endpoints() {
    let mut zone = zone();

    let id = ServiceId {
        namespace: "ns".into(),
        name: "db".into(),
    };

    zone.set_service(
        &id,
        Some(ServiceRecords {
            publish_not_ready: true,
            ..ServiceRecords::default()
        }),
    );

    let name = "db-2.db.ns.svc.cluster.local";
    let address = IpAddr::from([10, 244, 0, 7]);

    assert_eq!(
        zone.answer(name, QueryType::A),
        ZoneAnswer::Records(vec![RecordData::Address(address)])
    );

    assert_eq!(
        zone.answer("7.0.244.10.in-addr.arpa", QueryType::Ptr),
        ZoneAnswer::Records(vec![RecordData::Ptr(name.into())])
    );
}

#[test]
fn a_hostname_has_the_addresses_of_all_its_endpoints() {
    let mut zone = zone();

    let id = ServiceId {
        namespace: "ns".into(),
        name: "db".into(),
    };

    let first = IpAddr::from([10, 244, 0, 5]);
    let second = IpAddr::from([10, 244, 1, 5]);
    let ipv6: IpAddr = "fd00::5".parse().expect("an address");

    for (slice, address) in [("db-2", second), ("db-3", ipv6)] {
        let endpoint = EndpointRecord {
            address,
            hostname: "db-0".into(),
            ready: true,
            ports: [].into(),
        };

        zone.set_slice(&id, slice, vec![endpoint]);
    }

    let name = "db-0.db.ns.svc.cluster.local";

    assert_eq!(
        zone.answer(name, QueryType::A),
        ZoneAnswer::Records(vec![RecordData::Address(first), RecordData::Address(second)])
    );

    assert_eq!(
        zone.answer(name, QueryType::Aaaa),
        ZoneAnswer::Records(vec![RecordData::Address(ipv6)])
    );
}

#[test]
fn a_namespace_without_services_has_a_name_until_it_is_deleted() {
    let mut zone = zone();

    zone.set_namespace("empty", true);

    assert_eq!(
        zone.answer("empty.svc.cluster.local", QueryType::A),
        ZoneAnswer::Records(Vec::new())
    );

    zone.set_namespace("empty", false);

    assert_eq!(
        zone.answer("empty.svc.cluster.local", QueryType::A),
        ZoneAnswer::NoSuchName
    );
}
