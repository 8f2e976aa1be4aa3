//! One member of the store, with the transport and the settings of a server.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, bail};
use mvcc::{Key, StoredObject, Transaction, WriteOperation, WriteOrigin};
use raft_store::history::HistoryRetention;
use raft_store::peers::grpc::{GrpcTransport, PEER_NAME, serve};
use raft_store::peers::{BootstrapMode, PeerConfig};
use raft_store::{Env, MemberId, Store, StoreOptions};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

/// Writes the certificate that all members present and trust.
pub fn write_certificate(folder: &Path) -> Result<()> {
    let made = rcgen::generate_simple_self_signed([PEER_NAME.to_owned()])?;
    std::fs::write(folder.join("certificate"), made.cert.der())?;

    Ok(std::fs::write(
        folder.join("key"),
        made.signing_key.serialize_der(),
    )?)
}

fn tls(folder: &Path) -> Result<(ClientConfig, ServerConfig)> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chain = vec![CertificateDer::from(std::fs::read(folder.join("certificate"))?)];
    let key = PrivateKeyDer::try_from(std::fs::read(folder.join("key"))?).map_err(anyhow::Error::msg)?;
    let mut roots = RootCertStore::empty();
    roots.add(chain[0].clone())?;

    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots.clone()), provider.clone()).build()?;

    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())?;

    let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;

    Ok((
        client
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)?,
        server,
    ))
}

/// Runs until the standard input ends.
pub fn run(arguments: &[String], has_history: bool) -> Result<()> {
    let [dir, own, addresses @ ..] = arguments else {
        bail!("expected DIRECTORY OWN_ADDRESS ADDRESS…")
    };

    let runtime = tokio::runtime::Runtime::new()?;
    let store = runtime.block_on(start(Path::new(dir), own, addresses))?;

    store.history().retain(HistoryRetention {
        age: Duration::from_secs(7 * 86_400),
        bytes: u64::from(has_history) << 30,
    });

    println!("ready");

    for line in std::io::stdin().lines() {
        let numbers = line?
            .split(' ')
            .map(str::parse)
            .collect::<Result<Vec<usize>, _>>()?;

        let [clients, milliseconds, bytes] = numbers[..] else {
            bail!("expected CLIENTS MILLISECONDS BYTES")
        };

        let clients = store.term().map_or(0, |_| clients);
        let end = Instant::now() + Duration::from_millis(milliseconds as u64);

        let tasks: Vec<_> = (0..clients)
            .map(|client| runtime.spawn(write(store.clone(), client, bytes, end)))
            .collect();

        let mut times = Vec::new();

        for task in tasks {
            times.extend(runtime.block_on(task)??);
        }

        times.sort_unstable();
        let p99 = times.get(times.len() * 99 / 100).copied().unwrap_or_default();
        println!("{} {}", times.len(), p99.as_micros());
    }

    Ok(())
}

async fn start(dir: &Path, own: &str, addresses: &[String]) -> Result<Store> {
    let (client, server) = tls(dir.parent().unwrap_or(dir))?;
    let members = || (1..).map(MemberId).zip(addresses);

    let Some((member, _)) = members().find(|(_, address)| *address == own) else {
        bail!("{own} is not a member")
    };

    let begin = if member == MemberId(1) {
        BootstrapMode::NewCluster
    } else {
        BootstrapMode::Join
    };

    let peering = PeerConfig {
        cluster: "bench".into(),
        address: own.into(),
        transport: Arc::new(GrpcTransport::new(client)),
        begin,
        is_witness: false,
    };

    let store = Store::open(
        StoreOptions {
            member,
            peering: Some(peering),
            ..StoreOptions::in_dir(dir)
        },
        Env::system(),
    )
    .await?;

    let listener = tokio::net::TcpListener::bind(own).await?;

    tokio::spawn(serve(
        store.clone(),
        listener,
        server,
        |_, _| false,
        tokio_util::sync::CancellationToken::new(),
    ));

    for (other, address) in members().skip(1).filter(|_| member == MemberId(1)) {
        while store.admit(other, address).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    store
        .membership()
        .wait_for(|members| members.iter().filter(|member| member.is_voter).count() == addresses.len())
        .await?;

    // As in a new cluster of servers.
    while member == MemberId(1) && store.raise_feature_level().await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    Ok(store)
}

/// Returns the time of each write.
async fn write(store: Store, client: usize, bytes: usize, end: Instant) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    let object = object(client, bytes);

    while let began = Instant::now()
        && began < end
    {
        let time_us = i64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_micros())?;

        let origin = WriteOrigin {
            time_us,
            user: "bench".into(),
            client: "bench".into(),
            request: "update".into(),
        };

        let operations = vec![WriteOperation::Put(StoredObject {
            bytes: object.bytes.read().into_owned().into(),
            ..object.clone()
        })];

        store
            .propose(Transaction {
                operations,
                origin: Some(Arc::new(origin)),
                ..Transaction::default()
            })
            .await?;

        times.push(began.elapsed());
    }

    Ok(times)
}

fn object(client: usize, bytes: usize) -> StoredObject {
    let mut json = br#"{"metadata":{"name":"client"},"data":""#.to_vec();
    json.resize(bytes - 2, b'x');
    json.extend(b"\"}");

    StoredObject {
        key: Key::new("configmaps", "default", format!("client-{client}")),
        uid: format!("00000000-0000-0000-0000-{client:012}").into(),
        version: "v1".into(),
        sealing: None,
        labels: Vec::new(),
        attributes: Vec::new(),
        owners: Vec::new(),
        metadata: 12..29,
        revision_at: 13,
        bytes: json.into(),
    }
}
