//! The work, the memory and the slots that one namespace or client can take, and the sizes that all can use.

use super::cluster::*;
use super::*;

/// Letters without a period, in which an automaton keeps finding new states.
fn letters(count: u64) -> String {
    (0..count)
        .map(|number| {
            if (number.pow(3) % 1_000_003).is_multiple_of(4) {
                'b'
            } else {
                'a'
            }
        })
        .collect()
}

/// Occupies the threads for costly work.
fn all_turns(cluster: &IngressFixture) -> Vec<netproxy::shares::FairPermit> {
    let take = || futures::FutureExt::now_or_never(cluster.proxy.semaphore.take(&"c".into(), [0; 4].into()));
    std::iter::from_fn(take).collect()
}

async fn send(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn a_pattern_with_many_groups_is_served_or_refused_and_never_skipped() {
    let mut cluster = IngressFixture::start().await;
    let rules = format!("x.example/x{} to web", "(a?)".repeat(5000));
    assert_eq!(cluster.ingress("a/i", &rules, "rewrite-target=/$1"), "");
    cluster.ingress("a/wider", "x.example/ to next", "");

    cluster
        .check(&[
            ("/xab", "from a/web and GET /a "),
            (&format!("/x{}", "a".repeat(5000)), "503 and too much work"),
        ])
        .await;
}

#[tokio::test]
async fn costly_patterns_wait_for_their_turn_while_other_hosts_are_served() {
    let mut cluster = IngressFixture::start().await;

    let rules: String = (0..20)
        .map(|number| format!("x.example/.*a.{{1000}}c{number} to web, "))
        .collect();

    assert_eq!(
        cluster.ingress("a/i", &format!("{rules}x.example/ to next"), "use-regex=true"),
        ""
    );

    cluster.ingress("b/i", "y.example/(.*) to web", "rewrite-target=/$1");
    let semaphore = &cluster.proxy.semaphore;
    let path = format!("/{}", letters(30_000));
    let taken = all_turns(&cluster);
    let waiting = tokio::spawn(exchange(cluster.connect(1, 0).await, path.clone().leak()));
    let mut leaving = cluster.connect(1, 0).await;
    send(&mut leaving, &message(&path)).await;
    until(|| semaphore.count() == taken.len() + 2).await;

    cluster
        .check(&[("y.example/a", "from b/web"), ("/short", "from a/next")])
        .await;

    leaving.set_zero_linger().unwrap();
    drop(leaving);
    until(|| semaphore.count() == taken.len() + 1).await;
    drop(taken);
    expect(&waiting.await.unwrap(), "503 and too much work", "");

    cluster
        .check(&[(&format!("y.example{path}"), "from b/web")])
        .await;
}

#[tokio::test]
async fn long_keys_and_passwords_wait_for_their_turn_while_other_hosts_are_served() {
    let mut cluster = IngressFixture::start().await;
    let key = rcgen::KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, rcgen::RsaKeySize::_4096).unwrap();

    let chain = rcgen::CertificateParams::default()
        .self_signed(&key)
        .unwrap()
        .pem();

    cluster.secret(
        "b/tls",
        &[
            ("tls.crt", &chain),
            ("tls.key", &key.serialize_pem()),
            ("auth", "a:{PLAIN}b"),
        ],
    );

    let mut slow = ingress(
        "b/i",
        "y.example/ to web with tls",
        "auth-type=basic; auth-secret=tls",
    );
    slow["spec"]["tls"][0]["hosts"] = json!(["y.example"]);
    cluster.apply(&slow);
    cluster.ingress("a/i", "x.example/ to web with tls", "");
    let semaphore = &cluster.proxy.semaphore;
    let taken = all_turns(&cluster);
    let opening = tokio::spawn(secure(cluster.connect(1, 1).await, "y.example", None));
    until(|| semaphore.count() == taken.len() + 1).await;

    expect(
        &cluster.get_secure("x.example", None, "/").await,
        "from a/web",
        "",
    );

    drop(taken);
    let stream = opening.await.unwrap().unwrap();
    until(|| semaphore.count() == 0).await;
    let taken = all_turns(&cluster);
    let asking = tokio::spawn(exchange(stream, "y.example/\r\nAuthorization: Basic YTpi"));
    until(|| semaphore.count() == taken.len() + 1).await;
    drop(taken);
    expect(&asking.await.unwrap(), "from b/web", "");
}

#[tokio::test]
async fn the_pattern_of_a_canary_and_the_expansion_of_a_template_have_limits() {
    let mut cluster = IngressFixture::start().await;

    cluster.ingress(
        "a/i",
        "x.example/ to web",
        &format!("x-forwarded-prefix={}", "$uri".repeat(16)),
    );

    cluster.ingress(
        "a/j",
        "x.example/ to next",
        "canary=true; canary-by-header=Try; canary-by-header-pattern=a.{1000}.{1000}c",
    );

    let header = format!("/\r\nTry: {}", letters(100_000));
    let path = format!("/{}", letters(20_000));

    cluster
        .check(&[
            ("/\r\nTry: a", "from a/web"),
            (&header, "503 and too much work"),
            (&path, "414"),
        ])
        .await;
}

#[tokio::test]
async fn clients_that_do_not_read_and_heads_that_do_not_end_leave_memory_for_others() {
    const ROOM: usize = 2 << 20;
    let mut cluster = IngressFixture::start().await;
    let (listener, address) = listen().await;
    cluster.service("a/played", &[address]);
    cluster.ingress("a/i", "x.example/ to played", "");
    cluster.ingress("b/i", "y.example/ to web", "");
    cluster.proxy.capacity.limit_bytes(ROOM);
    let mut patient = cluster.connect(1, 0).await;
    send(
        &mut patient,
        "GET / HTTP/1.1\r\nHost: y.example\r\nConnection: close\r\n",
    )
    .await;
    let mut clients = Vec::new();
    let mut backends = tokio::task::JoinSet::new();

    for number in 0..30 {
        let mut client = cluster.connect(2 + number, 0).await;
        send(&mut client, "GET / HTTP/1.1\r\nHost: x.example\r\n\r\n").await;
        let (mut backend, _) = listener.accept().await.unwrap();

        backends.spawn(async move {
            send(&mut backend, "HTTP/1.1 200 OK\r\n\r\n").await;
            while backend.write_all(&[0; 1 << 16]).await.is_ok() {}
        });

        clients.push(client);
    }

    // Each of these holds more than 128 KiB.
    for _ in ROOM >> 17..30 {
        backends.join_next().await.unwrap().unwrap();
    }

    let mut heads = tokio::task::JoinSet::new();

    for _ in 0..30 {
        let mut client = cluster.connect(100, 0).await;

        let _ = client
            .write_all(format!("GET / HTTP/1.1\r\nA: {}", "a".repeat(100_000)).as_bytes())
            .await;

        heads.spawn(rest(client));
    }

    for _ in ROOM >> 17..30 {
        assert_eq!(heads.join_next().await.unwrap().unwrap(), "");
    }

    send(&mut patient, "\r\n").await;
    expect(&rest(patient).await, "from b/web", "");
    drop((clients, heads));
    until(|| cluster.proxy.capacity.used() == [0, 0]).await;
}

#[tokio::test]
async fn a_namespace_whose_backend_does_not_answer_leaves_slots_for_others() {
    let mut cluster =
        IngressFixture::with(|proxy| proxy.capacity = netproxy::shares::CapacityPool::new(usize::MAX, 4))
            .await;

    cluster.ingress("a/i", "x.example/ to web", "");
    cluster.ingress("b/i", "y.example/ to web", "");
    let mut waiting = tokio::task::JoinSet::new();

    for count in 1..=4 {
        waiting.spawn(exchange(cluster.connect(1, 0).await, "/never"));
        until(|| cluster.count("/never") == count).await;
    }

    cluster
        .check(&[("/", "503 and too many requests"), ("y.example/", "from b/web")])
        .await;

    expect(
        &waiting.join_next().await.unwrap().unwrap(),
        "503 and too many requests",
        "",
    );
}

#[tokio::test]
async fn large_heads_pass_in_both_directions() {
    let mut cluster = IngressFixture::start().await;
    let (listener, address) = listen().await;
    cluster.service("a/played", &[address]);
    cluster.ingress("a/i", "x.example/ to played", "");

    let lines = |count| {
        (0..count)
            .map(|number| format!("\r\nN{number}: a"))
            .collect::<String>()
    };

    let request = format!(
        "/{}\r\nAuthorization: {}{}",
        "a".repeat(40_000),
        "a".repeat(64_000),
        lines(1000)
    );

    let asking = tokio::spawn(exchange(cluster.connect(1, 0).await, request.leak()));
    let mut backend = tokio::io::BufReader::new(listener.accept().await.unwrap().0);
    expect(&read_head(&mut backend).await, "N999: a", "");

    send(
        backend.get_mut(),
        &format!("HTTP/1.1 200 OK{}\r\nContent-Length: 0\r\n\r\n", lines(5000)),
    )
    .await;

    expect(&asking.await.unwrap(), "200 and N4999: a", "");
}

#[tokio::test]
async fn a_refusal_leaves_the_connection_usable_or_says_that_it_closes() {
    let mut cluster = IngressFixture::start().await;
    cluster.ingress("a/i", "x.example/web to web", "proxy-body-size=1k");

    for (request, status, closes) in [
        ("GET /other HTTP/1.1\r\nHost: x.example\r\n\r\n", "404", false),
        ("GET /web/%00 HTTP/1.1\r\nHost: x.example\r\n\r\n", "400", false),
        (
            "PUT /web HTTP/1.1\r\nHost: x.example\r\nContent-Length: 2\r\n\r\nab",
            "200",
            false,
        ),
        (
            "PUT /other HTTP/1.1\r\nHost: x.example\r\nContent-Length: 2\r\n\r\na",
            "404",
            true,
        ),
        (
            "PUT /web HTTP/1.1\r\nHost: x.example\r\nContent-Length: 2000\r\nExpect: 100-continue\r\n\r\n",
            "413",
            true,
        ),
        (
            &format!(
                "PUT /web HTTP/1.1\r\nHost: x.example\r\nTransfer-Encoding: chunked\r\n\r\n800\r\n{}\r\n",
                "a".repeat(2048)
            ),
            "413",
            true,
        ),
        (
            &format!("GET /{} HTTP/1.1\r\nHost: x.example\r\n\r\n", "a".repeat(70_000)),
            "414",
            true,
        ),
        (
            &format!(
                "GET / HTTP/1.1\r\nHost: x.example\r\nA: {}\r\n\r\n",
                "a".repeat(300_000)
            ),
            "431",
            true,
        ),
        ("GET / HTTP/1.1\r\nno header\r\n\r\n", "400", true),
    ] {
        let mut client = cluster.connect(1, 0).await;
        send(&mut client, request).await;

        expect(
            &read_head(&mut client).await,
            &format!(
                "{status} and {}Connection: close",
                if closes { "" } else { "lacks " }
            ),
            request,
        );

        if !closes {
            expect(&exchange(client, "/web").await, "GET /web", request);
        }
    }
}
