//! The servers have switched at the time 0, and other times are minutes since then.

use access::pki::{CertificateAuthority, KeyGeneration};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use json_tree::{Value, json};

use super::*;

fn at(minutes: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + 60 * minutes).unwrap()
}

fn switched() -> KeyLineage {
    let mut lineage = KeyLineage::new(KeyGeneration::of(
        CertificateAuthority::create("old", at(-9)).unwrap().issued(),
    ));

    lineage.introduce(lineage.signing.successor("new", at(0)).unwrap());
    lineage.switch();
    lineage
}

fn facts(lineage: &KeyLineage, now: i64) -> RotationFacts<'_> {
    RotationFacts {
        lineage,
        server_nodes: ["server".to_owned()].into(),
        tokens_since: at(0),
        clients: Vec::new(),
        now: at(now),
    }
}

fn object<K: DeserializeOwned>(tree: Value) -> K {
    json_tree::from_value(tree).unwrap()
}

#[test]
fn a_node_depends_on_the_old_authority_until_it_reports_the_new_one() {
    let lineage = switched();

    let depends = |name: &str, annotations: Value| {
        let node = object(json!({"metadata": {"name": name, "annotations": annotations}}));
        facts(&lineage, 0).node(&node, "new").is_some()
    };

    assert!(depends("a", json!({})) && depends("a", json!({NODE_AUTHORITY: "old"})));
    assert!(!depends("a", json!({NODE_AUTHORITY: "new"})) && !depends("server", json!({})));
}

#[test]
fn a_namespace_depends_on_the_old_authority_until_it_has_the_new_one() {
    let lineage = switched();

    let depends = |bundle: &str| {
        facts(&lineage, 0)
            .root_map(&object(json!({"metadata": {}, "data": {"ca.crt": bundle}})))
            .is_some()
    };

    assert!(depends(&lineage.trusted().last().unwrap().certificate) && !depends(&lineage.bundle()));
}

#[test]
fn a_secret_depends_on_the_key_that_its_token_names() {
    let lineage = switched();

    let depends = |key: &str| {
        let header = URL_SAFE_NO_PAD.encode(json!({"alg": "RS256", "kid": key}).to_string());
        let data = json!({"token": STANDARD.encode(format!("{header}.e30.AA"))});

        facts(&lineage, 0)
            .secret(&object(
                json!({"metadata": {"namespace": "a", "name": "b"}, "data": data}),
            ))
            .is_some()
    };

    assert!(depends(&lineage.trusted().last().unwrap().id) && depends(""));
    assert!(!depends(&lineage.signing.id) && !depends("of another cluster"));
}

#[test]
fn a_pod_depends_on_the_old_key_until_its_node_must_have_renewed_its_tokens() {
    let lineage = switched();
    let nodes = BTreeMap::from([("up".to_owned(), true), ("down".to_owned(), false)]);

    for (created, seconds, node, now, depends) in [
        (-5, Some(3600), Some("up"), 49, true),
        (-5, Some(3600), Some("up"), 50, false),
        (-5, Some(3600), Some("down"), 50, true),
        (-5, Some(3600), Some("deleted"), 50, true),
        (-5, Some(3600), None, 0, false),
        (-5, Some(9_000_000), Some("up"), 24 * 60 + 1, true),
        (-5, Some(9_000_000), Some("up"), 24 * 60 + 2, false),
        (-5, None, Some("up"), 0, false),
        (1, Some(3600), Some("up"), 1, false),
    ] {
        let token = seconds.map(|seconds: i64| json!({"path": "token", "expirationSeconds": seconds}));
        let volumes = json!([{"name": "v", "projected": {"sources": [{"serviceAccountToken": token}]}}]);

        let pod = object(json!({
            "metadata": {"namespace": "a", "name": "b", "creationTimestamp": at(created)},
            "spec": {"containers": [], "nodeName": node, "volumes": volumes},
        }));

        assert_eq!(
            facts(&lineage, now).pod(&pod, &nodes).is_some(),
            depends,
            "{created} {seconds:?} {node:?} {now}"
        );
    }
}

#[test]
fn a_client_depends_only_with_a_credential_that_is_still_valid() {
    let lineage = switched();

    let seen = |client: &str, expires, pod: Option<&str>| CredentialUse {
        client: client.to_owned(),
        signer: "old".to_owned(),
        expires: at(expires),
        pod: pod.map(str::to_owned),
    };

    let clients = vec![
        seen("a", 9, None),
        seen("expired", 1, None),
        seen("b", 9, Some("1")),
        seen("deleted", 9, Some("2")),
    ];

    let found = RotationFacts {
        clients,
        ..facts(&lineage, 5)
    }
    .clients(&["1".to_owned()].into(), "");

    assert_eq!(
        found.iter().map(|dependent| &*dependent.name).collect::<Vec<_>>(),
        ["a", "b"]
    );
}
