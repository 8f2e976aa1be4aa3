//! Sends queries to a resolver on the loopback interface, which forwards them to a simple server.

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::rdata::{SOA, TXT};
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

/// Starts a resolver for `clients` and returns its address.
async fn start(clients: AllowedClients) -> SocketAddr {
    let sockets = loop {
        // The port of the datagrams may be in use for streams.
        let free = std::net::UdpSocket::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());

        if let Ok(sockets) = DnsSockets::bind(free.expect("an address")) {
            break sockets;
        }
    };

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

    let mut page = values::metrics::MetricsPage::default();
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
async fn replies_and_denials_are_kept_for_their_time() {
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
        let soa = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, 5);

        denial
            .authorities
            .push(Record::from_rdata(Name::root(), 600, RData::SOA(soa)));

        cache.put(CLIENT, query, &denial.to_vec().expect("encodes"));
    }

    for right in [[Some(1), Some(5), None], [None, Some(2), None], [None; 3]] {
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
