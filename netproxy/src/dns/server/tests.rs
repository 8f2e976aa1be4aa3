//! Sends queries to a resolver on the loopback interface, which forwards them to a simple server.

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::rdata::{CNAME, MX, SOA, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::*;
use crate::model::IpRange;
use tokio::net::TcpStream;

const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// Starts a server outside the cluster. Its answer says how it was asked.
async fn outside() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listens");
    let address = listener.local_addr().expect("an address");
    let socket = UdpSocket::bind(address).await.expect("binds");

    tokio::spawn(async move {
        let mut packet = vec![0; PACKET_MAX];

        while let Ok((length, from)) = socket.recv_from(&mut packet).await {
            let _ = socket.send_to(&reply(&packet[..length], "udp"), from).await;
        }
    });

    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let query = receive(&mut stream).await;
            send(&mut stream, &reply(&query, "tcp")).await;
        }
    });

    address
}

fn reply(query: &[u8], text: &str) -> Vec<u8> {
    let query = Message::from_vec(query).expect("decodes");
    let mut reply = message::failure(&query, ResponseCode::NoError);
    let data = RData::TXT(TXT::try_new([text.as_bytes()].into_iter()).expect("a short text"));
    reply.add_answer(Record::from_rdata(query.queries[0].name.clone(), 1, data));
    reply.to_vec().expect("encodes")
}

async fn receive(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = vec![0; usize::from(stream.read_u16().await.expect("a length"))];
    stream.read_exact(&mut bytes).await.expect("a message");
    bytes
}

async fn send(stream: &mut TcpStream, bytes: &[u8]) {
    stream
        .write_u16(u16::try_from(bytes.len()).expect("short"))
        .await
        .expect("sends");

    stream.write_all(bytes).await.expect("sends");
}

fn free_sockets() -> DnsSockets {
    loop {
        // The port of the datagrams may be in use for streams.
        let free = std::net::UdpSocket::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());

        if let Ok(sockets) = DnsSockets::bind(free.expect("an address")) {
            return sockets;
        }
    }
}

/// Starts a resolver for `clients` and returns its address.
async fn start(clients: AllowedClients) -> SocketAddr {
    let sockets = free_sockets();
    let address = sockets.udp.local_addr().expect("an address");
    let resolver = DnsResolver::new(DnsZone::new("cluster.local"), vec![outside().await]).only_for(clients);
    tokio::spawn(serve(Arc::new(resolver), sockets, CancellationToken::new()));
    address
}

fn query(name: &str) -> Vec<u8> {
    let mut query = Message::query();

    query.add_query(Query::query(
        Name::from_ascii(name).expect("a name"),
        RecordType::TXT,
    ));

    query.to_vec().expect("encodes")
}

fn shown(reply: &[u8]) -> String {
    let reply = Message::from_vec(reply).expect("decodes");

    let answers: Vec<String> = reply
        .answers
        .iter()
        .map(|record| record.data.to_string())
        .collect();

    format!("{:?} {}", reply.metadata.response_code, answers.join(" "))
}

#[tokio::test]
async fn a_query_is_forwarded_as_it_came() {
    let address = start(AllowedClients::All).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.expect("binds");

    client
        .send_to(&query("example.com."), address)
        .await
        .expect("sends");

    let mut packet = vec![0; PACKET_MAX];
    let length = client.recv(&mut packet).await.expect("a reply");
    assert_eq!(shown(&packet[..length]), "NoError udp");

    let mut stream = TcpStream::connect(address).await.expect("connects");
    send(&mut stream, &query("example.org.")).await;
    assert_eq!(shown(&receive(&mut stream).await), "NoError tcp");
}

#[tokio::test]
async fn other_clients_are_refused() {
    let pods = vec![IpRange::parse("10.244.0.0/16").expect("a range")];

    let resolver =
        DnsResolver::new(DnsZone::new("cluster.local"), Vec::new()).only_for(AllowedClients::Local(pods));

    let ask = async |client: &str, name| {
        let reply = resolver
            .reply(&query(name), client.parse().expect("an address"), true)
            .await;

        shown(&reply.expect("a reply"))
    };

    assert_eq!(
        ask("10.244.1.1", "dns-version.cluster.local.").await,
        "NoError 1.1.0"
    );

    assert_eq!(ask("192.0.2.1", "dns-version.cluster.local.").await, "Refused ");
    assert_eq!(ask("192.0.2.1", "example.com.").await, "Refused ");
}

#[tokio::test]
async fn the_private_names_of_coredns_custom_never_reach_the_default_resolvers() {
    let blocks =
        "secure.test {\n forward . tls://192.0.2.1\n}\nown.test {\n hosts {\n 192.0.2.2 db.own.test\n }\n}";
    let data = [("a.server".to_owned(), blocks.to_owned())].into();
    let custom = crate::dns::CustomCorefile::parse(&data, "cluster.local");

    let resolver = DnsResolver::new(DnsZone::new("cluster.local"), vec![outside().await]);
    resolver.route(DnsRoutes::default().with(custom));

    for (name, kind, expected) in [
        ("db.secure.test.", RecordType::TXT, "ServFail "),
        ("DB.own.test.", RecordType::A, "NoError 192.0.2.2"),
        ("db.own.test.", RecordType::AAAA, "NoError "),
        ("other.own.test.", RecordType::TXT, "ServFail "),
        ("public.test.", RecordType::TXT, "NoError udp"),
    ] {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));

        let reply = resolver
            .reply(&query.to_vec().expect("encodes"), CLIENT, true)
            .await;
        assert_eq!(shown(&reply.expect("a reply")), expected, "{name}");
    }
}

#[tokio::test]
async fn a_stub_domain_has_its_own_resolvers() {
    let resolver = DnsResolver::new(DnsZone::new("cluster.local"), Vec::new());
    let routes = |text: &str| DnsRoutes::parse(&[("stubDomains".to_owned(), text.to_owned())].into());
    resolver.route(routes(&format!(r#"{{"corp.example": ["{}"]}}"#, outside().await)).expect("valid"));

    for (name, right) in [
        ("a.CORP.example.", "NoError udp"),
        ("acorp.example.", "ServFail "),
    ] {
        assert_eq!(
            shown(
                &resolver
                    .reply(&query(name), [127, 0, 0, 1].into(), true)
                    .await
                    .expect("a reply")
            ),
            right
        );
    }

    let mut page = values::metrics::Scrape::default();
    resolver.counts.write(&mut page);
    assert!(page.into_string().contains(r#"proto="udp",type="TXT"} 2"#));
    assert!(routes(r#"{"a": ["b"]}"#).is_err_and(|why| why.contains("ADDRESS:PORT")));
    assert!(routes("a: b").is_err_and(|why| why.contains("must look like")));
}

#[tokio::test]
async fn a_rewritten_name_has_the_records_of_its_target() {
    let resolver = DnsResolver::new(DnsZone::new("cluster.local"), vec![outside().await]);
    let text = "rewrite name in.example dns-version.cluster.local\nrewrite name out.example other.example";

    let custom = crate::dns::CustomCorefile::parse(
        &[("a.override".to_owned(), text.to_owned())].into(),
        "cluster.local",
    );

    resolver.route(DnsRoutes::default().with(custom));

    for (name, right) in [("IN.example.", "NoError 1.1.0"), ("out.example.", "NoError udp")] {
        let reply = resolver
            .reply(&query(name), [127, 0, 0, 1].into(), true)
            .await
            .expect("a reply");

        assert_eq!(shown(&reply), right);
        let reply = Message::from_vec(&reply).expect("decodes");

        assert_eq!(
            [&reply.queries[0].name, &reply.answers[0].name].map(Name::to_ascii),
            [name; 2]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn replies_denials_and_failures_are_kept_for_their_time() {
    let [found, denied, failed] = ["a.example.", "b.example.", "c.example."]
        .map(|name| Message::from_vec(&query(name)).expect("decodes"));

    let mut cache = DnsCache::default();
    cache.put(CLIENT, &found, &reply(&query("A.example."), "text"));
    cache.put(CLIENT, &failed, &reply(&query("other.example."), "text"));

    for (query, code) in [
        (&denied, ResponseCode::NXDomain),
        (&failed, ResponseCode::ServFail),
    ] {
        let mut denial = message::failure(query, code);
        let soa = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, 8);

        denial
            .authorities
            .push(Record::from_rdata(Name::root(), 600, RData::SOA(soa)));

        cache.put(CLIENT, query, &denial.to_vec().expect("encodes"));
    }

    for right in [
        [Some(5), Some(8), Some(5)],
        [Some(2), Some(5), Some(2)],
        [None, Some(2), None],
        [None; 3],
    ] {
        let left = |query| {
            cache
                .get(query)
                .map(|reply| [reply.answers, reply.authorities].concat()[0].ttl)
        };

        assert_eq!([&found, &denied, &failed].map(left), right);
        tokio::time::advance(Duration::from_secs(3)).await;
    }
}

/// Starts a server that ignores its first queries, and answers the others with this number of records of 113 bytes.
async fn unreliable(ignored: usize, records: usize) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("binds");
    let address = socket.local_addr().expect("an address");

    tokio::spawn(async move {
        let mut packet = vec![0; PACKET_MAX];
        let mut received = 0;

        while let Ok((length, from)) = socket.recv_from(&mut packet).await {
            let mut reply = Message::from_vec(&reply(&packet[..length], &"x".repeat(100))).expect("decodes");
            reply.answers = vec![reply.answers[0].clone(); records];
            received += 1;

            if received > ignored {
                socket
                    .send_to(&reply.to_vec().expect("encodes"), from)
                    .await
                    .expect("sends");
            }
        }
    });

    address
}

#[tokio::test]
async fn a_forwarded_reply_is_cut_to_the_size_that_the_client_accepts() {
    for (records, size, right) in [
        (4, None, 4),
        (9, None, 4),
        (9, Some(600), 4),
        (20, Some(4096), 20),
        (50, Some(8192), 0),
    ] {
        let resolver = DnsResolver::new(DnsZone::new("cluster.local"), vec![unreliable(0, records).await]);
        let mut asked = Message::from_vec(&query("large.example.")).expect("decodes");

        if let Some(size) = size {
            asked.edns.get_or_insert_default().set_max_payload(size);
        }

        // The second reply can come from the cache.
        for _ in 0..2 {
            let bytes = resolver
                .reply(&asked.to_vec().expect("encodes"), [127, 0, 0, 1].into(), true)
                .await
                .expect("a reply");

            assert!(bytes.len() <= usize::from(size.unwrap_or(512)));
            let reply = Message::from_vec(&bytes).expect("decodes");

            assert_eq!(
                (reply.answers.len(), reply.metadata.truncation),
                (right, right < records)
            );

            assert_eq!(reply.metadata.id, asked.metadata.id);
        }
    }
}

#[tokio::test]
async fn a_lost_query_is_repeated_and_a_silent_resolver_is_asked_last_for_a_time() {
    let records = async |resolver: &DnsResolver, name| {
        let reply = resolver.reply(&query(name), [127, 0, 0, 1].into(), true).await;

        Message::from_vec(&reply.expect("a reply"))
            .expect("decodes")
            .answers
            .len()
    };

    let one = DnsResolver::new(DnsZone::new("cluster.local"), vec![unreliable(1, 1).await]);

    let two = DnsResolver::new(
        DnsZone::new("cluster.local"),
        vec![unreliable(1, 1).await, unreliable(0, 2).await],
    );

    assert_eq!(
        tokio::join!(records(&one, "a.example."), records(&two, "a.example.")),
        (1, 2)
    );

    assert_eq!(records(&two, "b.example.").await, 2);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(30)).await;
    tokio::time::resume();
    assert_eq!(records(&two, "c.example.").await, 1);
}

#[tokio::test(start_paused = true)]
async fn one_client_neither_fills_the_cache_nor_displaces_the_replies_of_others() {
    let mut cache = DnsCache::default();

    let mut put = |client: u8, name: &str| {
        let asked = query(name);

        cache.put(
            [127, 0, 0, client].into(),
            &Message::from_vec(&asked).expect("decodes"),
            &reply(&asked, ""),
        )
    };

    put(2, "early.example.");

    assert_eq!(
        (0..5100)
            .filter_map(|number| put(1, &format!("n{number}.")))
            .count(),
        5000
    );

    put(3, "late.example.");

    for name in ["early.example.", "late.example."] {
        assert!(
            cache
                .get(&Message::from_vec(&query(name)).expect("decodes"))
                .is_some(),
            "{name}"
        );
    }
}

#[tokio::test]
async fn a_client_that_waits_for_a_silent_resolver_leaves_room_for_the_others() {
    let mut resolver = DnsResolver::new(DnsZone::new("cluster.local"), vec![outside().await]);
    resolver.forwarding = CapacityPool::new(usize::MAX, 8);
    let domains = format!(r#"{{"silent.example": ["{}"]}}"#, unreliable(usize::MAX, 0).await);
    resolver.route(DnsRoutes::parse(&[("stubDomains".to_owned(), domains)].into()).expect("valid"));
    let silent = query("silent.example.");
    let other = query("other.example.");

    let mut flood = Box::pin(futures::future::join_all(
        (0..20).map(|_| resolver.reply(&silent, CLIENT, true)),
    ));

    assert!((&mut flood).now_or_never().is_none());
    assert_eq!(resolver.forwarding.used()[1], 8);
    let reply = resolver.reply(&other, [127, 0, 0, 2].into(), true).await;
    assert_eq!(shown(&reply.expect("a reply")), "NoError udp");
}

#[test]
fn other_nodes_may_ask_from_their_own_address_only_with_another_cni_plugin() {
    let admitted = |clients: AllowedClients| {
        let resolver = DnsResolver::new(DnsZone::new("cluster.local"), Vec::new()).only_for(clients);

        let node = crate::dns_fallback::ResolverNode {
            internal_addresses: vec![[192, 0, 2, 7].into()],
            ..Default::default()
        };

        resolver.nodes.set("other", Some(node));
        let [node, stranger] = [7, 6].map(|last| resolver.admits([192, 0, 2, last].into()));
        assert!(!stranger);

        resolver.nodes.set("other", None);
        assert!(!resolver.admits([192, 0, 2, 7].into()));
        node
    };

    let foreign = crate::ForeignPods::outside(&[]);
    assert!(admitted(AllowedClients::Plugged(Vec::new(), foreign)));
    assert!(!admitted(AllowedClients::Local(Vec::new())));
}

/// Starts a server that sends what `answer` adds to an empty reply.
async fn answering(answer: impl Fn(&mut Message) + Send + 'static) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("binds");
    let address = socket.local_addr().expect("an address");

    tasks::spawn(async move {
        let mut packet = vec![0; PACKET_MAX];

        while let Ok((length, from)) = socket.recv_from(&mut packet).await {
            let query = Message::from_vec(&packet[..length]).expect("decodes");
            let mut reply = message::failure(&query, ResponseCode::NoError);
            answer(&mut reply);

            let reply = reply.to_vec().expect("encodes");
            socket.send_to(&reply, from).await.expect("sends");
        }
    });

    address
}

fn forwarding_to(servers: &[SocketAddr]) -> DnsResolver {
    DnsResolver::new(DnsZone::new("cluster.local"), servers.to_vec())
}

fn decoded_query(name: &str) -> Message {
    Message::from_vec(&query(name)).expect("decodes")
}

async fn resolve(resolver: &DnsResolver, query: &Message) -> Message {
    let reply = resolver
        .reply(&query.to_vec().expect("encodes"), CLIENT, true)
        .await;
    Message::from_vec(&reply.expect("a reply")).expect("decodes")
}

fn address_record(name: &Name, ttl: u32, last: u8) -> Record {
    Record::from_rdata(
        name.clone(),
        ttl,
        RData::A(std::net::Ipv4Addr::new(192, 0, 2, last).into()),
    )
}

#[tokio::test]
async fn the_ttl_of_a_forwarded_reply_is_between_five_and_thirty_seconds() {
    for (given, right) in [([0, 0], 5), ([20, 3600], 20), ([3600, 86_400], 30)] {
        let server = answering(move |reply| {
            let name = reply.queries[0].name.clone();
            reply.answers = given.map(|ttl| address_record(&name, ttl, 1)).into();
        });

        let reply = resolve(&forwarding_to(&[server.await]), &decoded_query("a.example.")).await;
        let ttls: Vec<u32> = reply.answers.iter().map(|record| record.ttl).collect();

        assert_eq!(ttls, [right; 2], "{given:?}");
    }
}

#[tokio::test]
async fn clients_get_the_records_of_outside_names_in_different_orders() {
    let server = answering(|reply| {
        let target = Name::from_ascii("target.example.").expect("a name");
        let alias = Record::from_rdata(
            reply.queries[0].name.clone(),
            60,
            RData::CNAME(CNAME(target.clone())),
        );
        let mail =
            |preference| Record::from_rdata(target.clone(), 60, RData::MX(MX::new(preference, Name::root())));

        reply.add_answer(alias);
        reply.add_answers([1, 2, 3].map(|last| address_record(&target, 60, last)));
        reply.add_answers([10, 20].map(mail));
    });

    let server = server.await;
    let cached = forwarding_to(&[server]);

    for (id, right) in [
        (0, "192.0.2.1 192.0.2.2 192.0.2.3 10 . 20 ."),
        (1, "192.0.2.2 192.0.2.3 192.0.2.1 20 . 10 ."),
        (2, "192.0.2.3 192.0.2.1 192.0.2.2 10 . 20 ."),
    ] {
        let mut asked = decoded_query("a.example.");
        asked.metadata.id = id;

        for resolver in [&cached, &forwarding_to(&[server])] {
            let reply = resolve(resolver, &asked).await.to_vec().expect("encodes");
            assert_eq!(shown(&reply), format!("NoError target.example. {right}"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_reply_is_kept_as_several_entries() {
    let mut cache = DnsCache::default();

    let mut put = |number: u32| {
        let asked = decoded_query(&format!("n{number}."));
        let mut large = message::failure(&asked, ResponseCode::NoError);
        let text = TXT::try_new([&[b'x'; 250][..]; 240].into_iter()).expect("short texts");

        large.add_answer(Record::from_rdata(
            asked.queries[0].name.clone(),
            60,
            RData::TXT(text),
        ));
        cache.put(CLIENT, &asked, &large.to_vec().expect("encodes"))
    };

    // Each has the size of 49 entries, and one client gets 5,000.
    assert_eq!((0..110).filter_map(&mut put).count(), 102);
    assert!(cache.get(&decoded_query("n0.")).is_some());
}

#[test]
fn the_failure_of_an_unusual_query_is_not_kept() {
    let mut cache = DnsCache::default();
    let mut asked = decoded_query("a.example.");
    asked.additionals.push(address_record(&Name::root(), 1, 1));

    let failure = message::failure(&asked, ResponseCode::ServFail);
    cache.put(CLIENT, &asked, &failure.to_vec().expect("encodes"));

    assert!(cache.get(&decoded_query("a.example.")).is_none());
}

#[tokio::test]
async fn the_serial_number_is_the_time_of_the_last_change() {
    let resolver = forwarding_to(&[]);

    let serial = async || match &resolve(&resolver, &decoded_query("cluster.local."))
        .await
        .authorities[0]
        .data
    {
        RData::SOA(soa) => soa.serial,
        other => panic!("{other}"),
    };

    let first = serial().await;
    resolver.update(|zone| zone.set_namespace("new", true));
    assert!(serial().await > first);

    // The clock is behind this change.
    resolver.update(|zone| zone.note_change(u32::MAX));
    assert_eq!(serial().await, u32::MAX);
}

#[tokio::test]
async fn a_nameserver_that_sends_queries_back_is_left_out() {
    let sockets = free_sockets();
    let servers = [sockets.udp.local_addr().expect("an address"), outside().await];

    let mut resolver = forwarding_to(&servers);
    resolver.forwarding = CapacityPool::new(usize::MAX, 8);
    let resolver = Arc::new(resolver);
    tasks::spawn(serve(resolver.clone(), sockets, CancellationToken::new()));

    let failed = resolve(&resolver, &decoded_query("a.example.")).await;
    assert_eq!(failed.metadata.response_code, ResponseCode::ServFail);

    let detected = async {
        while resolver.loops.usable(&Name::root(), &servers) == servers {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };

    tokio::select! {
        () = resolver.watch_nameservers() => unreachable!("it never ends"),
        () = detected => {}
    }

    let reply = resolver.reply(&query("b.example."), CLIENT, true).await;
    assert_eq!(shown(&reply.expect("a reply")), "NoError udp");

    let other_domain = Name::from_ascii("corp.example.").expect("a name");
    assert_eq!(resolver.loops.usable(&other_domain, &servers), servers);
}

#[tokio::test]
async fn metrics_show_sizes_and_each_resolver() {
    // A socket that is connected elsewhere refuses queries at once.
    let working = outside().await;
    let refusing = UdpSocket::bind("127.0.0.1:0").await.expect("binds");
    refusing.connect(working).await.expect("connects");
    let closed = refusing.local_addr().expect("an address");

    let resolver = forwarding_to(&[closed, working]);
    resolve(&resolver, &decoded_query("a.example.")).await;
    resolver.forward_to(vec![closed]);
    resolve(&resolver, &decoded_query("a.example.")).await;

    let page = || {
        let mut page = values::metrics::Scrape::default();
        resolver.counts.write(&mut page);
        page.into_string()
    };

    assert!(!page().contains(&working.to_string()), "it is no longer used");
    resolver.forward_to(vec![closed, working]);
    resolve(&resolver, &decoded_query("a.example.")).await;
    let page = page();

    for line in [
        r#"coredns_dns_request_size_bytes_sum{server="dns://:53",zone=".",proto="udp"} 81"#.to_owned(),
        r#"coredns_dns_response_size_bytes_bucket{server="dns://:53",zone=".",proto="udp",le="100"} 3"#
            .to_owned(),
        format!(
            r#"coredns_proxy_request_duration_seconds_count{{proxy_name="forward",to="{working}",rcode="NOERROR"}} 1"#
        ),
        format!(r#"coredns_proxy_healthcheck_failures_total{{proxy_name="forward",to="{closed}"}} 3"#),
        "coredns_forward_healthcheck_broken_total 1".to_owned(),
    ] {
        assert!(page.lines().any(|found| found == line), "{line} in {page}");
    }
}
