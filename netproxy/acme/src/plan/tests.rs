//! Plans for the Secret `shop/tls`. A stored certificate is valid for the first 90 days of 1970.

use controller_runtime::ObjectMetadata;
use json_tree::{Value, json};

use super::*;
use crate::certificate::PemKeyPair;

fn ingress(name: &str, hosts: &str) -> Value {
    let tls = json!({"secretName": "tls", "hosts": hosts.split_whitespace().collect::<Vec<_>>()});
    json!({"metadata": {"namespace": "shop", "name": name, "annotations": {ANNOTATION: "true"}}, "spec": {"tls": [tls]}})
}

fn secret(hosts: &str, directory: &str) -> Value {
    let mut params =
        rcgen::CertificateParams::new(hosts.split(' ').map(String::from).collect::<Vec<_>>()).unwrap();

    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(1970, 4, 1);
    let key = rcgen::KeyPair::generate().unwrap();

    PemKeyPair {
        chain: params.self_signed(&key).unwrap().pem(),
        key: key.serialize_pem(),
    }
    .secret("tls", directory)
}

/// Checks the hosts of the order, and a part of the refusal.
#[track_caller]
fn check(ingresses: &[Value], secret: Option<&Value>, day: i64, (order, refusal): (&str, &str)) {
    let held = Cache::new();

    for (namespace, name, hosts) in [
        ("shop", "web", "a.x b.x raced.x a.bank *.shop"),
        ("shop", "api", "c.x"),
        ("bank", "bank", "bank.x raced.x *.bank"),
    ] {
        let metadata = ObjectMetadata {
            name: name.into(),
            ..ObjectMetadata::default()
        };

        held.insert(HeldHosts {
            metadata,
            ingress: ObjectKey::new(namespace, name),
            hosts: hosts.split(' ').map(String::from).collect(),
        });
    }

    let ingresses = &ingresses
        .iter()
        .map(|one| Arc::new(json_tree::from_value(one.clone()).unwrap()))
        .collect::<Vec<_>>();

    let secret: Option<UntypedObject> = secret.map(|secret| json_tree::from_value(secret.clone()).unwrap());

    let view = SecretView {
        key: &ObjectKey::new("shop", "tls"),
        secret: secret.as_ref(),
        ingresses,
        held: &held,
        directory: "real",
    };

    let plan = plan(&view, Timestamp::from_second(day * 86_400).unwrap());
    assert_eq!(plan.order.into_iter().collect::<Vec<_>>().join(" "), order);
    assert_eq!(plan.refusal.is_none(), refusal.is_empty(), "{:?}", plan.refusal);

    assert!(
        plan.refusal.as_ref().is_none_or(|why| why.contains(refusal)),
        "{:?}",
        plan.refusal
    );
}

#[test]
fn a_certificate_is_ordered_when_it_is_missing_incomplete_or_due() {
    let both = [ingress("web", "a.x"), ingress("api", "c.x")];
    let stored = secret("a.x b.x", "real");
    check(&both, None, 0, ("a.x c.x", ""));
    check(&both, Some(&stored), 0, ("a.x c.x", ""));
    check(&both[..1], Some(&stored), 59, ("", ""));
    check(&both[..1], Some(&stored), 60, ("a.x", ""));
    check(&both[..1], Some(&secret("a.x", "staging")), 0, ("a.x", ""));
    check(&[ingress("web", "www.shop")], None, 0, ("www.shop", ""));
}

#[test]
fn the_secret_of_another_writer_is_never_replaced() {
    let mut replaced = secret("a.x", "real");
    let mut foreign = secret("a.x", "real");
    replaced["data"] = foreign["data"].clone();
    foreign["metadata"] = json!({});

    for secret in [replaced, foreign, json!({})] {
        check(
            &[ingress("web", "a.x")],
            Some(&secret),
            100,
            ("", "has not stored"),
        );
    }

    let mut other = ingress("api", "c.x");
    other["metadata"]["annotations"] = json!({"cert-manager.io/cluster-issuer": "main"});
    check(&[ingress("web", "a.x"), other], None, 0, ("", "cert-manager"));
}

#[test]
fn a_refused_host_is_never_ordered_and_does_not_stop_the_renewal_of_others() {
    for (host, why) in [
        ("bank.x", "another namespace"),
        ("raced.x", "another namespace"),
        ("a.bank", "another namespace"),
        ("free.x", "no rule"),
        ("*.shop", "wildcard"),
    ] {
        let hosts = format!("a.x {host}");
        check(&[ingress("web", &hosts)], None, 0, ("", why));

        check(
            &[ingress("web", &hosts)],
            Some(&secret(&hosts, "real")),
            60,
            ("a.x", why),
        );
    }
}

#[test]
fn an_invalid_request_is_explained() {
    let mut misspelled = ingress("web", "a.x");
    misspelled["metadata"]["annotations"][ANNOTATION] = "yes".into();
    check(&[misspelled], None, 0, ("", "\"true\" or \"false\""));
    check(&[ingress("web", "")], None, 0, ("", "needs hosts"));
    check(&[ingress("of-other-class", "a.x")], None, 0, ("", "not served"));
    let many: Vec<_> = (0..=HOSTS_MAX).map(|number| format!("n{number}.shop")).collect();
    check(&[ingress("web", &many.join(" "))], None, 0, ("", "more than 100"));
}
