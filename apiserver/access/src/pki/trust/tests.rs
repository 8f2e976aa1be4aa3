//! Certificates as people create them with openssl, and what a client says about them.

use std::time::Duration;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};

use super::*;

const NOW: u64 = 1_800_000_000;
const DAY: u64 = 86_400;

/// The certificate of `openssl req -x509 -subj /CN=NAME -addext subjectAltName=…`: a CA certificate without key usages.
fn params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).expect("names");
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    valid(params, NOW - DAY, NOW + DAY)
}

fn valid(mut params: CertificateParams, from: u64, until: u64) -> CertificateParams {
    let at = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    params.not_before = at(from);
    params.not_after = at(until);
    params
}

fn key() -> KeyPair {
    KeyPair::generate().expect("a key")
}

fn self_signed(params: &CertificateParams) -> Certificate {
    params.self_signed(&key()).expect("a certificate")
}

/// An authority with the given parameters.
fn authority(params: CertificateParams) -> CertifiedIssuer<'static, KeyPair> {
    CertifiedIssuer::self_signed(params, key()).expect("an authority")
}

/// What a client that trusts `root` says about a server that sends `leaf`; empty if it accepts it.
fn said(root: &CertificateDer<'static>, leaf: &CertificateDer<'static>, host: &str) -> String {
    let name = ServerName::try_from(host.to_owned()).expect("a name");
    let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
    let verified = TrustStore::new([root.clone()]).verify_server_cert(leaf, &[], &name, &[], now);

    verified
        .err()
        .map(|error| connect_error(&std::io::Error::other(error)))
        .unwrap_or_default()
}

fn check(root: &CertificateDer<'static>, leaf: &CertificateDer<'static>, host: &str, want: &str) {
    let got = said(root, leaf, host);

    let cause = got
        .split_once(" is not trusted: ")
        .map_or(&*got, |(_, cause)| cause);

    assert_eq!(cause, want, "{host}: {got}");
}

#[test]
fn a_self_signed_certificate_is_accepted_if_it_is_trusted_itself() {
    let params = params("idp", &["idp.example", "127.0.0.1"]);
    let one = self_signed(&params);
    let other = self_signed(&params);
    check(one.der(), one.der(), "idp.example", "");
    check(one.der(), one.der(), "127.0.0.1", "");
    let names = "it is valid for idp.example, 127.0.0.1, not for";
    check(one.der(), one.der(), "idp", &format!("{names} idp"));
    check(one.der(), one.der(), "127.0.0.2", &format!("{names} 127.0.0.2"));

    let renewed =
        "it is not signed by the trusted authority of the same name (CN=idp), which has another key";

    check(one.der(), other.der(), "idp.example", renewed);
    let stranger = self_signed(&self::params("stranger", &["idp.example"]));

    check(
        one.der(),
        stranger.der(),
        "idp.example",
        "it is signed by an unknown authority (CN=stranger)",
    );

    assert!(said(one.der(), stranger.der(), "idp.example").contains("certificate (CN=stranger)"));
}

#[test]
fn the_common_name_does_not_count() {
    let nameless = self_signed(&params("idp.example", &[]));
    let why = "it has no subject alternative names, and the common name is not compared with idp.example";
    check(nameless.der(), nameless.der(), "idp.example", why);
}

#[test]
fn dates_and_purposes_are_checked() {
    let past = self_signed(&valid(params("old", &["a"]), NOW - 2 * DAY, NOW - DAY));
    let why = "it expired at 2027-01-14T08:00:00Z, and the time is 2027-01-15T08:00:00Z";
    check(past.der(), past.der(), "a", why);
    let future = self_signed(&valid(params("new", &["a"]), NOW + DAY, NOW + 2 * DAY));
    let why = "it is valid from 2027-01-16T08:00:00Z, and the time is 2027-01-15T08:00:00Z";
    check(future.der(), future.der(), "a", why);
    let mut client = params("client", &["a"]);
    client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let client = self_signed(&client);
    let why = "its extended key usage does not include server authentication";
    check(client.der(), client.der(), "a", why);
}

#[test]
fn issued_certificates_need_an_authority_that_is_valid() {
    let good = authority(params("ca", &[]));
    let old = authority(valid(params("ca", &[]), NOW - 2 * DAY, NOW - DAY));

    for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
        let mut leaf = params("leaf", &["a"]);
        leaf.is_ca = is_ca;
        let issued = leaf.signed_by(&key(), &good).expect("issued");
        check(good.der(), issued.der(), "a", "");

        // The certificate itself is trusted, its authority is unknown.
        check(issued.der(), issued.der(), "a", "");
        let late = leaf.signed_by(&key(), &old).expect("issued");
        let why = "the authority's certificate expired at 2027-01-14T08:00:00Z, and the time is 2027-01-15T08:00:00Z";
        check(old.der(), late.der(), "a", why);
        let why = "it is not signed by the trusted authority of the same name (CN=ca), which has another key";
        check(good.der(), late.der(), "a", why);
    }
}
