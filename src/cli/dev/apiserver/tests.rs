//! Tests of the flags of the program `kube-apiserver`. `tests/server/dev/assets.rs` checks their effects.

use ::access::AuthorizationMode;
use ::access::pki::CertificateAuthority;

use super::super::TemporaryFolder;
use super::*;

/// The flags that envtest passes, without the files that the server does not need.
const DEFAULTS: &str = "--allow-privileged=true --authorization-mode=RBAC --bind-address=127.0.0.1 \
    --disable-admission-plugins=ServiceAccount --etcd-servers=http://127.0.0.1:2379 --secure-port=1234 \
    --service-account-issuer=https://127.0.0.1:1234/ --service-cluster-ip-range=10.0.0.0/24";

/// A directory of certificates as envtest makes it.
fn certificates(test: &str) -> TemporaryFolder {
    let dir =
        TemporaryFolder(std::env::temp_dir().join(format!("kontiki-flags-{test}-{}", std::process::id())));

    std::fs::create_dir_all(&dir.0).expect("a folder");
    let authority = CertificateAuthority::create("test", jiff::Timestamp::now()).expect("an authority");
    let certificate = authority.issued().certificate_pem();
    let key = authority.issued().key_pem();

    for (name, text) in [
        ("apiserver.crt", &certificate),
        ("apiserver.key", &key),
        ("sa-signer.key", &key),
    ] {
        std::fs::write(dir.0.join(name), text).expect("a file");
    }

    dir
}

fn words(dir: &TemporaryFolder, more: &str) -> Vec<OsString> {
    let dir = dir.0.display().to_string();
    let files = "--cert-dir=DIR --service-account-key-file=DIR/sa-signer.crt --service-account-signing-key-file=DIR/sa-signer.key";
    let all = format!("kube-apiserver {DEFAULTS} {files} {more}");

    all.split_whitespace()
        .map(|word| word.replace("DIR", &dir).into())
        .collect()
}

#[test]
fn the_ordinary_mode_warns_of_the_flags_that_it_ignores() {
    let dir = certificates("ordinary");

    let notice = |more: &str| {
        describe(&words(&dir, more), false)
            .expect("accepted")
            .test
            .options
            .notice
    };

    assert_eq!(notice("--v=4 --watch-cache=false"), None);

    let more = "--feature-gates=A=true --feature-gates=B=true --authorization-mode=Node --enable-garbage-collector \
        --disable-admission-plugins=Priority";

    let Some(FlagNotice::Warning(text)) = notice(more) else {
        panic!("no warning")
    };

    let named = ": --authorization-mode, --enable-garbage-collector, --feature-gates, --disable-admission-plugins=Priority; ";
    assert!(text.contains(named) && text.contains("--exact"), "{text}");
    assert!(describe(&words(&dir, "--no-such-flag"), false).is_err());
}

#[test]
fn the_exact_mode_refuses_what_it_cannot_do() {
    let dir = certificates("refused");

    for (flags, expected) in [
        (
            "--oidc-client-id=a",
            "cannot use --oidc-client-id: the kube-apiserver of kontiki does not have",
        ),
        (
            "--encryption-provider-config=a",
            "cannot use --encryption-provider-config: ",
        ),
        (
            "--enable-admission-plugins=Missing",
            "=Missing: there is no such admission plugin",
        ),
        (
            "--disable-admission-plugins=Missing",
            "=Missing: there is no such admission plugin",
        ),
        (
            "--enable-admission-plugins=PodNodeSelector",
            "=PodNodeSelector: kontiki does not have",
        ),
        (
            "--enable-admission-plugins=ServiceAccount",
            "=ServiceAccount: --disable-admission-plugins names it too",
        ),
        (
            "--feature-gates=WatchList=false",
            "=WatchList=false: in kontiki it is always true",
        ),
        ("--feature-gates=GenericWorkload=true", "must be enabled together"),
        ("--authorization-mode=ABAC", "=ABAC: kontiki has the modes"),
        ("--event-ttl=1s", "--event-ttl=1s: kontiki has only the value 1h"),
        (
            "--service-account-lookup=false",
            "=false: kontiki has only the value true",
        ),
        (
            "--service-account-signing-key-file=DIR/apiserver.key",
            "it is not an RSA key",
        ),
        (
            "--service-account-key-file=other",
            "=other: kontiki accepts only the tokens",
        ),
        (
            "--service-account-max-token-expiration=1m",
            "=60s: it must be between",
        ),
        (
            "--service-cluster-ip-range=10.0.0.0/24,10.1.0.0/24",
            "it is neither one range nor",
        ),
        ("--service-node-port-range=2-1", "=2-1: must be a range"),
        ("--allow-privileged=perhaps", "must be true or false"),
    ] {
        let words = words(&dir, flags);

        let Err(failure) = describe(&words, true) else {
            panic!("{flags} is accepted")
        };

        assert!(failure.summary().contains(expected), "{flags}: {failure}");

        let notice = refusing(&words, &failure)
            .expect("a server that reports it")
            .test
            .options
            .notice;

        let Some(FlagNotice::Refusal(text)) = notice else {
            panic!("{flags}: {notice:?}")
        };

        let has_parts = text.contains("; why: ") && text.contains("; fix: ");
        assert!(text.starts_with("kontiki: cannot use ") && has_parts, "{text}");
    }
}

#[test]
fn the_exact_mode_reads_flags_as_upstream_does() {
    let dir = certificates("accepted");

    let more = "--v=4 --event-ttl=1h --service-account-lookup --allow-privileged=0 --authorization-mode=Node,AlwaysDeny \
        --enable-admission-plugins= --disable-admission-plugins=EventRateLimit --service-cluster-ip-range=fd00::1/112,10.1.0.0/16";

    let ApiServerDescription { test, access, .. } = describe(&words(&dir, more), true).expect("accepted");
    assert!(!test.options.allows_privileged && test.options.notice.is_none());

    assert_eq!(
        access.authorizers,
        [
            AuthorizationMode::Rbac,
            AuthorizationMode::Node,
            AuthorizationMode::AlwaysDeny
        ]
    );

    let ranges =
        [("fd00::", 112), ("10.1.0.0", 16)].map(|(first, bits)| (first.parse().expect("an address"), bits));

    assert_eq!(test.service_ranges, Some(ranges.to_vec()));

    let open = describe(&words(&dir, "--authorization-mode=AlwaysAllow"), true)
        .expect("accepted")
        .access
        .anonymous;

    assert_eq!(
        open.conditions
            .iter()
            .map(|one| one.path.as_str())
            .collect::<Vec<_>>(),
        ["/healthz"]
    );
}
