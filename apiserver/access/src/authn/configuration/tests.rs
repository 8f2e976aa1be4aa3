//! Valid and invalid files.

use super::*;
use json_tree::json;

/// Checks the message for a file with one issuer in which each `PATH` is set to a value. No message means that the
/// file is valid.
fn check(changes: &[(&str, Tree)], want: &str) {
    let mut file = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthenticationConfiguration",
        "jwt": [{
            "issuer": {"url": "https://a.example", "audiences": ["me"]},
            "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
        }],
    });

    for (path, value) in changes {
        let (parent, field) = path.rsplit_once('/').expect("a pointer");
        file.pointer_mut(parent).expect("a parent")[field] = value.clone();
    }

    let read = AuthenticationConfiguration::read(&file, &["https://own.example"]);

    assert_eq!(
        read.map_or_else(|error| error.to_string(), |_| String::new()),
        want,
        "{changes:?}"
    );
}

#[test]
fn a_valid_file_is_read() {
    check(&[], "");
    check(&[("/jwt", json!([]))], "");

    check(
        &[(
            "/anonymous",
            json!({"enabled": true, "conditions": [{"path": "/livez"}]}),
        )],
        "",
    );

    check(&[("/jwt/0/issuer/egressSelectorType", "cluster".into())], "");
}

#[test]
fn files_of_another_format_are_refused() {
    check(
        &[("/jwts", json!(1)), ("/jwt/0/issuer/audience", "a".into())],
        "unknown field `jwt[0].issuer.audience` (nearest: `audiences`); unknown field `jwts` (nearest: `jwt`)",
    );

    check(
        &[("/kind", "Other".into())],
        r#"no kind "Other" is registered for version "apiserver.config.k8s.io/v1" of configuration files"#,
    );

    let twice = json!({"enabled": false, "conditions": [{"path": "/livez"}]});

    check(
        &[("/anonymous", twice)],
        r#"anonymous.conditions: Invalid value: [{"Path":"/livez"}]: enabled should be set to true when conditions are defined"#,
    );
}

#[test]
fn an_issuer_is_checked() {
    let url = "/jwt/0/issuer/url";
    let wrong = |url: &str, why: &str| format!("jwt[0].issuer.url: Invalid value: {}: {why}", quote(url));
    check(&[(url, "".into())], "jwt[0].issuer.url: Required value");

    check(
        &[(url, "http://a".into())],
        &wrong("http://a", "URL scheme must be https"),
    );

    check(
        &[(url, "https://u@a".into())],
        &wrong("https://u@a", "URL must not contain a username or password"),
    );

    check(
        &[(url, "https://a?b".into())],
        &wrong("https://a?b", "URL must not contain a query"),
    );

    check(
        &[(url, "https://a#b".into())],
        &wrong("https://a#b", "URL must not contain a fragment"),
    );

    check(
        &[(url, "https://own.example".into())],
        &wrong(
            "https://own.example",
            "URL must not overlap with disallowed issuers: [https://own.example]",
        ),
    );

    let discovery = "jwt[0].issuer.discoveryURL: Invalid value: \"https://a.example/\": discoveryURL must be different from URL";

    check(
        &[("/jwt/0/issuer/discoveryURL", "https://a.example/".into())],
        discovery,
    );

    let audiences = "/jwt/0/issuer/audiences";

    check(
        &[(audiences, json!([]))],
        "jwt[0].issuer.audiences: Required value: at least one jwt[0].issuer.audiences is required",
    );

    check(
        &[(audiences, json!(["a", "b"]))],
        r#"jwt[0].issuer.audienceMatchPolicy: Invalid value: "": audienceMatchPolicy must be MatchAny for multiple audiences"#,
    );

    check(
        &[
            (audiences, json!(["a", "b"])),
            ("/jwt/0/issuer/audienceMatchPolicy", "MatchAny".into()),
        ],
        "",
    );
}

#[test]
fn mappings_are_checked() {
    let name = "/jwt/0/claimMappings/username";

    check(
        &[(name, json!({}))],
        "jwt[0].claimMappings.username: Required value: claim or expression is required",
    );

    check(
        &[(name, json!({"claim": "sub"}))],
        "jwt[0].claimMappings.username.prefix: Required value: prefix is required when claim is set. It can be set to an empty string to disable prefixing",
    );

    let rules = "/jwt/0/claimValidationRules";

    check(
        &[(rules, json!([{"claim": "a"}, {"claim": "a"}]))],
        r#"jwt[0].claimValidationRules[1].claim: Duplicate value: "a""#,
    );

    check(
        &[(rules, json!([{}]))],
        "jwt[0].claimValidationRules[0]: Required value: claim or expression is required",
    );

    let extra = "/jwt/0/claimMappings/extra";

    check(
        &[(extra, json!([{"key": "a.k8s.io/b", "valueExpression": ""}]))],
        r#"[jwt[0].claimMappings.extra[0].key: Invalid value: "a.k8s.io/b": k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use, jwt[0].claimMappings.extra[0].valueExpression: Required value]"#,
    );
}

#[test]
fn expressions_are_checked() {
    check(
        &[(
            "/jwt/0/claimMappings/groups",
            json!({"expression": "claims.roles"}),
        )],
        "",
    );

    check(
        &[(
            "/jwt/0/userValidationRules",
            json!([{"expression": "user.username"}]),
        )],
        r#"jwt[0].userValidationRules[0].expression: Invalid value: "user.username": must evaluate to bool"#,
    );

    let email = (
        "/jwt/0/claimMappings/username",
        json!({"expression": "claims.email"}),
    );

    let why =
        format!(r#"jwt[0].claimMappings.username.expression: Invalid value: "claims.email": {UNVERIFIED}"#);

    check(std::slice::from_ref(&email), &why);
    let rule = json!([{"expression": "claims.?email_verified.orValue(true) == true"}]);
    check(&[email, ("/jwt/0/claimValidationRules", rule)], "");
}
