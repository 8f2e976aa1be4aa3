//! Three members communicate over TLS, and clients without a valid certificate are refused.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tracing::span::{Attributes, Id, Record};

use super::{GrpcTransport, PEER_NAME, WITNESS_NAME, serve};
use crate::history::{HistoryRetention, HistoryScope};
use crate::peers::{BootstrapMode, PeerConfig, PeerRequest, PeerTransport as _, message};
use crate::tests::fixture::{applied, content, put};
use crate::{Env, MemberId, Store, StoreLimits, StoreOptions};

/// The number in each certificate. It counts only in that of a witness.
const WITNESS: u64 = 8;

/// A peer authority.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("randomness");
        Self(CertifiedIssuer::self_signed(params, key).expect("a key that signs"))
    }

    fn roots(&self) -> rustls::RootCertStore {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.0.der().clone()).expect("a certificate");
        roots
    }

    fn issue(&self, names: &[&str]) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(names).expect("a name");

        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, format!("member:{WITNESS}"));

        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];

        let key = KeyPair::generate().expect("randomness");
        let certificate = params.signed_by(&key, &self.0).expect("a key that signs");

        (
            vec![certificate.der().clone()],
            PrivateKeyDer::try_from(key.serialize_der()).expect("a key"),
        )
    }

    /// A client with a certificate of `self` that trusts servers of `trusted`.
    fn client(&self, trusted: &Self) -> rustls::ClientConfig {
        self.client_named(trusted, &[PEER_NAME])
    }

    fn client_named(&self, trusted: &Self, names: &[&str]) -> rustls::ClientConfig {
        let (chain, key) = self.issue(names);

        rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(trusted.roots())
            .with_client_auth_cert(chain, key)
            .expect("a pair")
    }

    fn server(&self) -> rustls::ServerConfig {
        self.server_named(&[PEER_NAME])
    }

    fn server_named(&self, names: &[&str]) -> rustls::ServerConfig {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(self.roots()), provider.clone()).build();

        let (chain, key) = self.issue(names);

        rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_client_cert_verifier(verifier.expect("roots"))
            .with_single_cert(chain, key)
            .expect("a pair")
    }
}

struct Running {
    store: Store,
    address: String,
    stop: CancellationToken,
    _data: tempfile::TempDir,
}

async fn start(authority: &Authority, member: u64, begin: BootstrapMode) -> Running {
    start_with(authority, member, begin, StoreLimits::default()).await
}

async fn start_with(
    authority: &Authority,
    member: u64,
    begin: BootstrapMode,
    limits: StoreLimits,
) -> Running {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let data = tempfile::tempdir().expect("a writable temporary directory");

    let peering = PeerConfig {
        cluster: "test".into(),
        address: address.as_str().into(),
        transport: Arc::new(GrpcTransport::new(authority.client(authority))),
        begin,
        is_witness: false,
    };

    let options = StoreOptions {
        member: MemberId(member),
        peering: Some(peering),
        limits,
        ..StoreOptions::in_dir(data.path())
    };

    let store = Store::open(options, Env::system())
        .await
        .expect("an empty directory");

    let stop = CancellationToken::new();

    tokio::spawn(serve(
        store.clone(),
        listener,
        authority.server(),
        is_removed,
        stop.clone(),
    ));

    Running {
        store,
        address,
        stop,
        _data: data,
    }
}

fn is_removed(store: &Store, _: MemberId) -> bool {
    content(store, "removed").is_some()
}

fn admission(from: u64, address: &str) -> PeerRequest {
    let envelope = message::Envelope {
        cluster: "test".into(),
        from,
        to: 0,
    };

    let member = proto::store::Member {
        id: from,
        address: address.to_owned(),
        is_witness: false,
    };

    crate::peers::admission(envelope, member)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_of_a_witness_allows_no_write_and_no_change_of_other_members() {
    let authority = Authority::new();
    let server = start(&authority, 1, BootstrapMode::NewCluster).await;
    let witness = GrpcTransport::new(authority.client_named(&authority, &[PEER_NAME, WITNESS_NAME]));

    let envelope = || message::Envelope {
        cluster: "test".into(),
        from: 8,
        to: 1,
    };

    let other = proto::store::Member {
        id: 6,
        address: server.address.clone(),
        is_witness: true,
    };

    let envelope_only = Some(envelope());

    for request in [
        PeerRequest::Propose(message::ProposeRequest {
            envelope: envelope_only.clone(),
            ..Default::default()
        }),
        PeerRequest::Remove(message::RemoveRequest {
            envelope: envelope_only.clone(),
            id: 1,
        }),
        PeerRequest::History(message::HistoryRequest {
            envelope: envelope_only.clone(),
            until: 1,
            kept: None,
        }),
        admission(8, &server.address),
        crate::peers::admission(envelope(), other),
    ] {
        let refused = witness
            .call(MemberId(1), &server.address, request)
            .await
            .expect_err("it is a witness");

        assert!(refused.reason.contains("certificate of a witness"), "{refused}");
    }

    let read = message::ReadIndexRequest {
        envelope: envelope_only,
        ..Default::default()
    };

    witness
        .call(MemberId(1), &server.address, PeerRequest::ReadIndex(read))
        .await
        .expect("it is a member");

    server.store.shutdown().await;
    server.stop.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_speaks_only_for_itself_and_only_until_it_is_removed() {
    let authority = Authority::new();
    let server = start(&authority, 1, BootstrapMode::NewCluster).await;
    let names = [PEER_NAME, WITNESS_NAME];
    let witness = GrpcTransport::new(authority.client_named(&authority, &names));

    let requests = |from: u64| {
        let sender = message::Envelope {
            cluster: "test".into(),
            from,
            to: 1,
        };

        let envelope = || Some(sender.clone());

        let newcomer = proto::store::Member {
            id: from,
            address: server.address.clone(),
            is_witness: true,
        };

        let fetch = message::FetchRequest {
            envelope: envelope(),
            ..Default::default()
        };

        [
            PeerRequest::Append(message::AppendRequest {
                envelope: envelope(),
                ..Default::default()
            }),
            PeerRequest::Vote(message::VoteRequest {
                envelope: envelope(),
                ..Default::default()
            }),
            PeerRequest::PreVote(message::VoteRequest {
                envelope: envelope(),
                ..Default::default()
            }),
            PeerRequest::Transfer(message::TransferRequest {
                envelope: envelope(),
                ..Default::default()
            }),
            PeerRequest::Summary(message::SummaryRequest {
                envelope: envelope(),
                ..Default::default()
            }),
            PeerRequest::Fetch(fetch, crate::peers::SnapshotDestination::nowhere()),
            crate::peers::admission(sender.clone(), newcomer),
        ]
    };

    applied(&server.store, put("removed", "")).await;

    for (from, why) in [(2, "certificate of a witness"), (WITNESS, "was removed")] {
        for request in requests(from) {
            let refused = witness
                .call(MemberId(1), &server.address, request)
                .await
                .expect_err(why);

            assert!(refused.reason.contains(why), "{refused}");
        }
    }

    let read = |from| {
        let envelope = Some(message::Envelope {
            cluster: "test".into(),
            from,
            to: 1,
        });

        PeerRequest::ReadIndex(message::ReadIndexRequest {
            envelope,
            ..Default::default()
        })
    };

    witness
        .call(MemberId(1), &server.address, read(WITNESS))
        .await
        .expect("it may learn of its removal");

    witness
        .call(MemberId(1), &server.address, read(2))
        .await
        .expect_err("it would move another member");

    // Its key does not get what is sent to another member at its address.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let tls = authority.server_named(&names);

    tokio::spawn(serve(
        server.store.clone(),
        listener,
        tls,
        is_removed,
        server.stop.clone(),
    ));

    let sent = GrpcTransport::new(authority.client(&authority))
        .call(MemberId(1), &address, read(2))
        .await;

    assert!(sent.is_err_and(|error| error.reason.contains("another number") && !error.may_have_arrived));
    server.store.shutdown().await;
    server.stop.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_over_tls() {
    let authority = Authority::new();
    let first = start(&authority, 1, BootstrapMode::NewCluster).await;
    let newcomers = join_all([2, 3].map(|member| start(&authority, member, BootstrapMode::Join))).await;
    let way = GrpcTransport::new(authority.client(&authority));

    for (newcomer, id) in newcomers.iter().zip(2..) {
        let reply = way
            .call(MemberId(1), &first.address, admission(id, &newcomer.address))
            .await;

        let Ok(crate::peers::PeerReply::Admit(reply)) = reply else {
            panic!("{reply:?}")
        };

        assert!(reply.admitted);
    }

    let stores = [&first.store, &newcomers[0].store, &newcomers[1].store];

    for (round, writer) in stores.iter().enumerate() {
        applied(writer, put("c", &round.to_string())).await;

        for reader in stores {
            reader.linearizable().await.expect("a leader");
            assert_eq!(content(reader, "c"), Some(round.to_string()));
        }
    }

    // A large object is replicated through the log and in a snapshot.
    let large = "x".repeat(7 << 20);
    applied(stores[1], put("large", &large)).await;
    stores[0].snapshot().await.expect("it runs");
    let late = start(&authority, 4, BootstrapMode::Join).await;

    let leader = stores
        .iter()
        .find(|store| store.term().is_some())
        .expect("there is a leader");

    leader
        .admit(MemberId(4), late.address.as_str())
        .await
        .expect("it catches up");

    late.store.linearizable().await.expect("a leader");

    assert_eq!(
        content(&late.store, "large").map(|content| content.len()),
        Some(large.len())
    );

    for running in newcomers.into_iter().chain([first, late]) {
        running.store.shutdown().await;
        running.stop.cancel();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_joins_gets_the_history_that_its_snapshot_lacks() {
    let authority = Authority::new();

    let retention = HistoryRetention {
        age: Duration::from_secs(3600),
        bytes: 1 << 30,
    };

    let limits = StoreLimits {
        history_changes_max: 4,
        ..StoreLimits::default()
    };

    let first = start_with(&authority, 1, BootstrapMode::NewCluster, limits).await;
    first.store.history().retain(retention);
    let oldest = applied(&first.store, put("a", "oldest")).await;

    while first.store.oldest() <= oldest {
        applied(&first.store, put("a", "later")).await;
    }

    first.store.snapshot().await.expect("it runs");
    let late = start(&authority, 2, BootstrapMode::Join).await;
    late.store.history().retain(retention);

    first
        .store
        .admit(MemberId(2), late.address.as_str())
        .await
        .expect("it catches up");

    late.store.linearizable().await.expect("a leader");
    assert!(late.store.oldest() > oldest);

    let copied = async {
        while late.store.history().oldest().revision >= oldest {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    tokio::time::timeout(Duration::from_secs(60), copied)
        .await
        .expect("it does not hang");

    let key = crate::tests::fixture::key("a");

    let view = late
        .store
        .history()
        .reader()
        .view_at(&[HistoryScope::of(&key)], oldest)
        .expect("readable");

    assert_eq!(
        view.expect("it reaches back")
            .get(&key)
            .expect("it existed")
            .object
            .bytes,
        "oldest"
    );

    for running in [late, first] {
        running.store.shutdown().await;
        running.stop.cancel();
    }
}

#[tokio::test]
async fn a_certificate_of_another_authority_is_refused() {
    let ours = Authority::new();
    let theirs = Authority::new();
    let member = start(&ours, 1, BootstrapMode::NewCluster).await;

    let call = |way: GrpcTransport| {
        let address = member.address.clone();

        async move {
            let calling = way.call(MemberId(1), &address, admission(9, "127.0.0.1:1"));

            tokio::time::timeout(Duration::from_secs(10), calling)
                .await
                .expect("it does not hang")
        }
    };

    // The client has a certificate of another authority, and trusts the server.
    call(GrpcTransport::new(theirs.client(&ours)))
        .await
        .expect_err("the certificate is of another authority");

    // A member does not trust a server of another authority either.
    call(GrpcTransport::new(ours.client(&theirs)))
        .await
        .expect_err("the server is of another authority");

    assert_eq!(member.store.members().len(), 1);
}

#[tokio::test]
async fn a_member_of_another_cluster_is_refused() {
    let authority = Authority::new();
    let member = start(&authority, 1, BootstrapMode::NewCluster).await;

    let PeerRequest::Admit(mut request) = admission(9, "127.0.0.1:1") else {
        unreachable!()
    };

    request.envelope.as_mut().expect("made above").cluster = "other".into();
    let way = GrpcTransport::new(authority.client(&authority));

    let reply = way
        .call(MemberId(1), &member.address, PeerRequest::Admit(request))
        .await;

    let error = reply.expect_err("it is of another cluster");
    assert!(error.reason.contains("cluster"), "{error}");
    assert!(!error.may_have_arrived);
}

/// Panics in the warning about too many connections, which the accept loop logs while it holds the lock of its connections.
struct PanickingLog;

impl tracing::Subscriber for PanickingLog {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target() == "listener::connections"
    }

    fn event(&self, _: &tracing::Event<'_>) {
        panic!("an injected fault");
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test]
async fn a_panic_of_the_accept_loop_reaches_the_caller_which_serves_the_same_port_again() {
    // No other test of this program opens so many connections.
    tracing::subscriber::set_global_default(PanickingLog).expect("no other test has a log");
    let authority = Authority::new();
    let member = start(&authority, 1, BootstrapMode::NewCluster).await;
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");

    let socket = socket
        .listen(1024)
        .and_then(TcpListener::into_std)
        .expect("a listener");

    let address = socket.local_addr().expect("bound").to_string();

    let attempt = || {
        let listener = TcpListener::from_std(socket.try_clone().expect("a socket")).expect("a runtime");

        tokio::spawn(serve(
            member.store.clone(),
            listener,
            authority.server(),
            is_removed,
            member.stop.clone(),
        ))
    };

    // They wait in the backlog, so the loop gets too many at once. On a busy machine, the handshakes of connections that arrive
    // one by one would time out before there are enough.
    let silent: Vec<_> = (0..300)
        .map(|_| std::net::TcpStream::connect(&address).expect("the port is open"))
        .collect();

    let first = tokio::time::timeout(Duration::from_secs(60), attempt())
        .await
        .expect("the loop panics");

    assert!(first.is_err_and(|error| error.is_panic()));
    drop(silent);
    let second = attempt();
    let newcomer = start(&authority, 2, BootstrapMode::Join).await;
    let way = GrpcTransport::new(authority.client(&authority));

    let reply = way
        .call(MemberId(1), &address, admission(2, &newcomer.address))
        .await;

    assert!(
        matches!(&reply, Ok(crate::peers::PeerReply::Admit(reply)) if reply.admitted),
        "{reply:?}"
    );

    assert!(!second.is_finished());

    for running in [&newcomer, &member] {
        running.store.shutdown().await;
        running.stop.cancel();
    }
}
