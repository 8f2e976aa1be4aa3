//! Who trusts whom in each phase of a rotation, and what a crash leaves of a step.

use std::path::Path;

use rustls::client::danger::ServerCertVerifier as _;
use rustls_pki_types::{ServerName, UnixTime};

use super::*;
use crate::pki::{CertificateNames, PeerCertificates, ServerCertificates, SigningLineages, TrustedRoots};
use crate::tokens::TokenSigningKey;

fn first() -> KeyLineage {
    KeyLineage::new(KeyGeneration::of(
        CertificateAuthority::create("first", Timestamp::now())
            .unwrap()
            .issued(),
    ))
}

/// The lineage in the phases `Trusted`, `Switched` and `Single` of its next rotation.
fn rotated(before: &KeyLineage, name: &str) -> [KeyLineage; 3] {
    let mut lineage = before.clone();
    lineage.introduce(before.signing.successor(name, Timestamp::now()).unwrap());
    let trusted = lineage.clone();
    lineage.switch();
    let switched = lineage.clone();
    lineage.finish();
    [trusted, switched, lineage]
}

fn accepts_server(client: &KeyLineage, server: &KeyLineage) -> bool {
    let leaf = server
        .signing
        .authority()
        .unwrap()
        .server("a", &["a".to_owned()], Timestamp::now())
        .unwrap();

    let name = ServerName::try_from("a").unwrap();
    let issuers = server.server_issuers();

    TrustedRoots::new(&client.roots())
        .verify_server_cert(&leaf.certificate, &issuers, &name, &[], UnixTime::now())
        .is_ok()
}

fn accepts_client(server: &KeyLineage, client: &KeyLineage) -> bool {
    let leaf = client
        .signing
        .authority()
        .unwrap()
        .client("a", None, Timestamp::now())
        .unwrap();

    TrustedRoots::new(&server.roots())
        .accepts_client(&[vec![leaf.certificate], client.client_issuers()].concat())
}

#[test]
fn only_the_last_step_refuses_a_party_and_only_one_that_has_not_switched() {
    let before = first();
    let [trusted, switched, finished] = rotated(&before, "second");
    let phases = [before, trusted, switched, finished];

    for (verifier_at, verifier) in phases.iter().enumerate() {
        for (shown_at, shown) in phases.iter().enumerate() {
            let is_accepted = verifier_at < 3 || shown_at >= 2;

            assert_eq!(
                accepts_server(verifier, shown),
                is_accepted,
                "server {shown_at} for {verifier_at}"
            );

            assert_eq!(
                accepts_client(verifier, shown),
                is_accepted,
                "client {shown_at} for {verifier_at}"
            );
        }
    }

    assert!(phases[3].former()[0].key.is_empty());
}

#[test]
fn the_chain_of_a_server_leads_to_three_predecessors() {
    let mut all = vec![first()];

    for number in 0..4 {
        let [_, _, finished] = rotated(&all[number], &format!("n{number}"));
        all.push(finished);
    }

    let accepted: Vec<bool> = all.iter().map(|client| accepts_server(client, &all[4])).collect();
    assert_eq!(accepted, [false, true, true, true, true]);
}

#[test]
fn a_node_takes_only_authorities_that_a_trusted_one_has_signed() {
    let before = first();
    let [trusted, switched, finished] = rotated(&before, "second");

    let takes =
        |own: &KeyLineage, offer: &KeyLineage| is_endorsed(&own.bundle(), &offer.bundle(), &offer.links());

    assert!(takes(&before, &trusted) && takes(&before, &switched) && takes(&switched, &finished));
    assert!(takes(&trusted, &before), "an abort");

    assert!(
        !takes(&finished, &before) && !takes(&finished, &switched),
        "a restored offer"
    );

    assert!(
        !takes(&before, &rotated(&first(), "second")[0]),
        "another cluster"
    );

    assert!(!is_endorsed(&before.bundle(), "", ""));

    let leaf = before
        .signing
        .authority()
        .unwrap()
        .client("a", None, Timestamp::now())
        .unwrap()
        .certificate_pem();

    assert!(
        !is_endorsed(&before.bundle(), &leaf, &leaf),
        "a certificate that a user can request"
    );
}

const FILES: [&str; 7] = [
    SigningLineages::PEERS_FILE,
    SigningLineages::FILE,
    "ca.key",
    "ca.crt",
    "service-account.key",
    "peer-ca.key",
    "peer-ca.crt",
];

/// Starts a server as far as its keys go, and returns the names of what signs and the id of its cluster.
fn start(directory: &Path) -> (String, String) {
    SigningLineages::settle(directory).unwrap();

    let material = ServerCertificates::load_or_create(
        directory,
        &CertificateNames::privileged(Vec::new()),
        Timestamp::now(),
    )
    .unwrap();

    assert!(is_signed_by(
        &material.admin.certificate,
        &material.lineage.roots()[0]
    ));

    let peers = PeerCertificates::load_or_create(directory, "peer", Timestamp::now()).unwrap();
    (material.lineage.signing.name(), peers.cluster())
}

#[test]
fn a_step_is_completed_after_a_crash_between_any_two_writes() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path();
    let (_, cluster) = start(directory);

    std::fs::write(
        directory.join("service-account.key"),
        TokenSigningKey::generate().unwrap().to_pem().unwrap(),
    )
    .unwrap();

    let mut succession =
        SigningLineages::first(directory, first().signing.authority().unwrap().issued()).unwrap();

    let mut peers = SigningLineages::peers(directory).unwrap();
    peers.introduce(PeerCertificates::successor(&peers, Timestamp::now()).unwrap());

    succession.cluster.introduce(
        succession
            .cluster
            .signing
            .successor("second", Timestamp::now())
            .unwrap(),
    );

    succession
        .tokens
        .introduce(TokenSigningKey::generate().unwrap().generation().unwrap());

    let contents = || FILES.map(|name| std::fs::read(directory.join(name)).unwrap());
    succession.store(directory, Some(&peers)).unwrap();
    let before = contents();

    [&mut peers, &mut succession.cluster, &mut succession.tokens]
        .into_iter()
        .for_each(KeyLineage::switch);

    succession.store(directory, Some(&peers)).unwrap();
    let after = contents();

    for written in 0..=FILES.len() {
        for (at, name) in FILES.iter().enumerate() {
            std::fs::write(
                directory.join(name),
                if at < written { &after[at] } else { &before[at] },
            )
            .unwrap();
        }

        let signing = if written < 2 { "kubernetes" } else { "second" };

        assert_eq!(
            start(directory),
            (signing.to_owned(), cluster.clone()),
            "after {written} writes"
        );

        assert!(written < 2 || contents() == after, "after {written} writes");
    }

    let foreign = first().bundle();
    std::fs::write(directory.join("ca.crt"), &foreign).unwrap();

    assert!(matches!(
        SigningLineages::settle(directory),
        Err(PkiError::Foreign { .. })
    ));

    assert_eq!(
        std::fs::read_to_string(directory.join("ca.crt")).unwrap(),
        foreign
    );

    std::fs::remove_file(directory.join("ca.crt")).unwrap();

    let recovered = PeerCertificates::replace(directory, "peer", Timestamp::now())
        .unwrap()
        .cluster();

    assert_ne!(recovered, cluster);
    assert_eq!(start(directory), ("second".to_owned(), recovered));
}
