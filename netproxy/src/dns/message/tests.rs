//! Checks replies of a small zone as they are sent.

use super::*;
use crate::dns::zone::ServiceRecords;
use crate::model::{Protocol, ServiceId};

fn query(name: &str, record: RecordType) -> Message {
    let mut query = Message::new(0, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(Name::from_ascii(name).expect("a name"), record));
    query
}

fn send(zone: &DnsZone, query: &Message, datagram: bool) -> Message {
    match answer(zone, &query.to_vec().expect("encodes"), datagram) {
        QueryOutcome::Reply(bytes) => Message::from_vec(&bytes).expect("decodes"),
        QueryOutcome::Forward(_) | QueryOutcome::Alias(_) | QueryOutcome::Ignore => panic!("no reply"),
    }
}

fn ask(zone: &DnsZone, name: &str, record: RecordType) -> Message {
    send(zone, &query(name, record), true)
}

/// The response code, the answers and the additional records.
fn shown(reply: &Message) -> String {
    let texts = |records: &[Record]| {
        let texts: Vec<String> = records
            .iter()
            .map(|record| format!("{} {}", record.name, record.data))
            .collect();

        texts.join(", ")
    };

    format!(
        "{:?}: {} | {}",
        reply.metadata.response_code,
        texts(&reply.answers),
        texts(&reply.additionals)
    )
}

fn id(name: &str) -> ServiceId {
    ServiceId {
        namespace: "ns".into(),
        name: name.into(),
    }
}

fn zone(addresses: usize) -> DnsZone {
    let mut zone = DnsZone::new("cluster.local").served_at(vec![IpAddr::from([10, 96, 0, 10])]);

    let records = ServiceRecords {
        addresses: (0..addresses)
            .map(|last| IpAddr::from([10, 96, 0, u8::try_from(last).expect("small")]))
            .collect(),
        ports: vec![("http".into(), Protocol::Tcp, 80)],
        ..ServiceRecords::default()
    };

    zone.set_service(&id("web"), Some(records));
    zone
}

fn add_external(zone: &mut DnsZone, name: &str, target: &str) {
    let records = ServiceRecords {
        external_name: Some(target.into()),
        ..ServiceRecords::default()
    };

    zone.set_service(&id(name), Some(records));
}

#[test]
fn a_reply_repeats_the_name_of_the_query() {
    let reply = ask(&zone(1), "Web.ns.svc.cluster.local.", RecordType::A);
    assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
    assert_eq!(reply.answers.len(), 1);
    assert_eq!(reply.answers[0].name.to_ascii(), "Web.ns.svc.cluster.local.");
    assert!(reply.metadata.authoritative);
}

#[test]
fn a_reply_for_a_missing_name_has_an_soa_record() {
    let reply = ask(&zone(1), "nope.ns.svc.cluster.local.", RecordType::A);
    assert_eq!(reply.metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(reply.authorities.len(), 1);
}

#[test]
fn a_large_reply_contains_what_fits() {
    let mut asked = query("web.ns.svc.cluster.local.", RecordType::A);
    let reply = send(&zone(100), &asked, true);
    assert!(reply.metadata.truncation);
    assert_eq!(reply.answers.len(), 29, "records of 16 bytes in 512 bytes");
    asked.edns = Some(edns());

    assert_eq!(
        send(&zone(100), &asked, true).answers.len(),
        73,
        "records of 16 bytes in 1232 bytes"
    );

    let whole = send(&zone(100), &asked, false);
    assert!(!whole.metadata.truncation);
    assert_eq!(whole.answers.len(), 100);
}

#[test]
fn clients_get_addresses_in_different_orders() {
    let mut asked = query("web.ns.svc.cluster.local.", RecordType::A);
    let first = |asked: &Message| send(&zone(3), asked, true).answers[0].data.to_string();
    assert_eq!(first(&asked), "10.96.0.0");
    asked.metadata.id = 5;
    assert_eq!(first(&asked), "10.96.0.2");
}

#[test]
fn an_srv_record_comes_with_the_address_of_its_target() {
    let reply = ask(&zone(1), "_http._tcp.web.ns.svc.cluster.local.", RecordType::SRV);

    assert_eq!(
        shown(&reply),
        "NoError: _http._tcp.web.ns.svc.cluster.local. 0 100 80 web.ns.svc.cluster.local. \
         | web.ns.svc.cluster.local. 10.96.0.0"
    );
}

#[test]
fn the_domain_has_records_of_its_own() {
    let server = "cluster.local. ns.dns.cluster.local.";

    assert_eq!(
        shown(&ask(&zone(1), "cluster.local.", RecordType::NS)),
        format!("NoError: {server} | ")
    );

    assert_eq!(ask(&zone(1), "cluster.local.", RecordType::SOA).answers.len(), 1);
    let reply = ask(&zone(1), "ns.dns.cluster.local.", RecordType::A);
    assert_eq!(shown(&reply), "NoError: ns.dns.cluster.local. 10.96.0.10 | ");
}

/// An alias is resolved in the same reply, also over several Services, but not in a circle.
#[test]
fn aliases_within_the_cluster_are_resolved() {
    let mut zone = zone(1);
    add_external(&mut zone, "one", "two.ns.svc.cluster.local");
    add_external(&mut zone, "two", "WEB.ns.svc.cluster.local.");
    add_external(&mut zone, "lost", "nope.ns.svc.cluster.local");
    add_external(&mut zone, "circle", "circle.ns.svc.cluster.local");

    let check = |name: &str, record, wanted: &str| {
        assert_eq!(
            shown(&ask(&zone, &format!("{name}.ns.svc.cluster.local."), record)),
            wanted
        );
    };

    check(
        "one",
        RecordType::A,
        "NoError: one.ns.svc.cluster.local. two.ns.svc.cluster.local., \
         two.ns.svc.cluster.local. WEB.ns.svc.cluster.local., WEB.ns.svc.cluster.local. 10.96.0.0 | ",
    );

    check(
        "one",
        RecordType::CNAME,
        "NoError: one.ns.svc.cluster.local. two.ns.svc.cluster.local. | ",
    );

    check(
        "lost",
        RecordType::A,
        "NXDomain: lost.ns.svc.cluster.local. nope.ns.svc.cluster.local. | ",
    );

    check("circle", RecordType::A, "ServFail:  | ");
}

#[test]
fn aliases_of_outside_names_are_completed_by_a_lookup() {
    let mut zone = zone(1);
    add_external(&mut zone, "far", "example.com");

    let resolve = |found: &dyn Fn(Message) -> Option<Vec<u8>>| {
        let asked = query("far.ns.svc.cluster.local.", RecordType::A)
            .to_vec()
            .expect("encodes");

        let QueryOutcome::Alias(alias) = answer(&zone, &asked, true) else {
            panic!("no alias")
        };

        let lookup = Message::from_vec(&alias.lookup().expect("encodes")).expect("decodes");
        assert!(lookup.metadata.recursion_desired);

        match alias.resolved(found(lookup).as_deref(), true) {
            QueryOutcome::Reply(bytes) => shown(&Message::from_vec(&bytes).expect("decodes")),
            _ => panic!("no reply"),
        }
    };

    let found = |lookup: Message| {
        let mut found = failure(&lookup, ResponseCode::NoError);
        let address = RData::A(std::net::Ipv4Addr::new(192, 0, 2, 1).into());
        found.add_answer(Record::from_rdata(lookup.queries[0].name.clone(), 60, address));
        found.to_vec().ok()
    };

    let alias = "far.ns.svc.cluster.local. example.com.";

    assert_eq!(
        resolve(&found),
        format!("NoError: {alias}, example.com. 192.0.2.1 | ")
    );

    let missing = |lookup: Message| failure(&lookup, ResponseCode::NXDomain).to_vec().ok();
    assert_eq!(resolve(&missing), format!("NXDomain: {alias} | "));
    assert_eq!(resolve(&|_| None), "ServFail:  | ");
}

/// After a start, names must not seem to be missing because the API has not been read yet.
#[test]
fn names_fail_until_the_zone_is_complete() {
    let mut zone = DnsZone::new("cluster.local").incomplete();
    let code = |zone: &DnsZone, name: &str| ask(zone, name, RecordType::A).metadata.response_code;
    assert_eq!(code(&zone, "web.ns.svc.cluster.local."), ResponseCode::ServFail);

    assert_eq!(
        code(&zone, "10-0-0-1.ns.pod.cluster.local."),
        ResponseCode::ServFail
    );

    assert_eq!(code(&zone, "7.0.96.10.in-addr.arpa."), ResponseCode::ServFail);
    assert_eq!(code(&zone, "example.cluster.local."), ResponseCode::NXDomain);
    zone.complete();
    assert_eq!(code(&zone, "web.ns.svc.cluster.local."), ResponseCode::NXDomain);
}

#[test]
fn unsupported_queries_are_refused() {
    let code = |change: &dyn Fn(&mut Message)| {
        let mut asked = query("web.ns.svc.cluster.local.", RecordType::A);
        change(&mut asked);
        send(&zone(1), &asked, true).metadata.response_code
    };

    assert_eq!(code(&|_| ()), ResponseCode::NoError);

    assert_eq!(
        code(&|asked| asked.metadata.op_code = OpCode::Notify),
        ResponseCode::NotImp
    );

    assert_eq!(
        code(&|asked| asked.queries[0].query_type = RecordType::AXFR),
        ResponseCode::Refused
    );

    assert_eq!(
        code(&|asked| asked.queries[0].query_class = DNSClass::CH),
        ResponseCode::Refused
    );

    let newer = |asked: &mut Message| {
        let mut edns = edns();
        edns.set_version(1);
        asked.edns = Some(edns);
    };

    // The code has two names, and the decoder knows the other one.
    assert_eq!(u16::from(code(&newer)), u16::from(ResponseCode::BADVERS));
}

#[test]
fn a_reply_repeats_only_the_first_of_many_questions() {
    let mut asked = query("web.ns.svc.cluster.local.", RecordType::A);
    asked.queries = vec![asked.queries[0].clone(); 1000];
    let bytes = asked.to_vec().expect("encodes");

    for outcome in [
        answer(&zone(1), &bytes, true),
        refused(&bytes, true),
        shortened(&bytes, &asked),
    ] {
        let QueryOutcome::Reply(reply) = outcome else {
            panic!("no reply")
        };

        assert!(reply.len() <= PLAIN_MAX, "{} bytes", reply.len());

        assert_eq!(
            Message::from_vec(&reply).expect("decodes").queries,
            asked.queries[..1]
        );
    }
}

#[test]
fn an_invalid_query_is_ignored() {
    assert!(matches!(
        answer(&zone(1), b"\x00\x01", true),
        QueryOutcome::Ignore
    ));

    assert!(matches!(refused(b"\x00\x01", true), QueryOutcome::Ignore));
}

#[test]
fn records_and_denials_are_valid_for_thirty_seconds() {
    let found = ask(&zone(1), "web.ns.svc.cluster.local.", RecordType::A);
    let denied = ask(&zone(1), "nope.ns.svc.cluster.local.", RecordType::A);

    assert_eq!(found.answers[0].ttl, 30);
    assert_eq!(denied.authorities[0].ttl, 30);
    assert!(matches!(&denied.authorities[0].data, RData::SOA(soa) if soa.minimum == 30));
}
