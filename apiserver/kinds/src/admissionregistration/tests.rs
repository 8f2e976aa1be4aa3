//! Defaults and errors of webhook configurations.

use json_tree::{Value, json};

use super::webhook::{MutatingWebhookStrategy, ValidatingWebhookStrategy};
use crate::{Strategy, Subresource};

fn configuration(change: Value) -> Value {
    let mut webhook = json!({
        "name": "a.b.example.net",
        "clientConfig": {"url": "https://hook.example.net/a"},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    });

    for (key, value) in change.as_object().expect("an object") {
        webhook[key] = value.clone();
    }

    json!({"metadata": {"name": "x"}, "webhooks": [webhook]})
}

fn check(change: Value, texts: &[&str]) {
    let errors = ValidatingWebhookStrategy.validate(&configuration(change.clone()));

    let found: Vec<String> = errors
        .iter()
        .map(|error| error.to_string().replace("webhooks[0].", ""))
        .collect();

    assert_eq!(found, texts, "{change}");
}

#[test]
fn defaults() {
    let rules =
        json!([{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]);

    let client = json!({"service": {"name": "s", "namespace": "n"}});
    let mut object = configuration(json!({"rules": rules, "clientConfig": client}));
    MutatingWebhookStrategy.default(&mut object);
    let webhook = &object["webhooks"][0];

    for (name, value) in [
        ("/failurePolicy", json!("Fail")),
        ("/matchPolicy", json!("Equivalent")),
        ("/namespaceSelector", json!({})),
        ("/objectSelector", json!({})),
        ("/timeoutSeconds", json!(10)),
        ("/reinvocationPolicy", json!("Never")),
        ("/rules/0/scope", json!("*")),
        ("/clientConfig/service/port", json!(443)),
    ] {
        assert_eq!(webhook.pointer(name), Some(&value), "{name}");
    }

    assert!(MutatingWebhookStrategy.validate(&object).is_empty());
}

#[test]
fn names_and_values() {
    check(json!({}), &[]);
    check(json!({"name": ""}), &["name: Required value"]);

    check(
        json!({"name": "short"}),
        &[
            "name: Invalid value: \"short\": should be a domain with at least three segments separated by dots",
        ],
    );

    check(
        json!({"timeoutSeconds": 31, "failurePolicy": "Shrug"}),
        &[
            "failurePolicy: Unsupported value: \"Shrug\": supported values: \"Fail\", \"Ignore\"",
            "timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds",
        ],
    );

    check(
        json!({"sideEffects": "Some"}),
        &["sideEffects: Unsupported value: \"Some\": supported values: \"None\", \"NoneOnDryRun\""],
    );

    check(
        json!({"admissionReviewVersions": ["v2", "v2"]}),
        &[
            "admissionReviewVersions[1]: Invalid value: \"v2\": duplicate version",
            "admissionReviewVersions: Invalid value: [\"v2\",\"v2\"]: must include at least one of v1, v1beta1",
        ],
    );

    check(
        json!({"matchConditions": [{"name": "a", "expression": "object.x == 1"}, {"name": "a", "expression": "1"}, {"expression": " "}]}),
        &[
            "matchConditions[1].expression: Invalid value: \"1\": must evaluate to bool but got int",
            "matchConditions[1].name: Duplicate value: \"a\"",
            "matchConditions[2].expression: Required value",
            "matchConditions[2].name: Required value",
        ],
    );
}

#[test]
fn rules() {
    let check = |change: Value, texts: &[&str]| {
        let mut rule =
            json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});

        for (key, value) in change.as_object().expect("an object") {
            rule[key] = value.clone();
        }

        let texts: Vec<String> = texts.iter().map(|text| format!("rules[0].{text}")).collect();

        super::tests::check(
            json!({"rules": [rule]}),
            &texts.iter().map(String::as_str).collect::<Vec<_>>(),
        );
    };

    check(json!({}), &[]);
    check(json!({"resources": ["*", "*/scale", "pods/*"]}), &[]);

    check(
        json!({"operations": ["*", "CREATE"]}),
        &[
            "operations: Invalid value: [\"*\",\"CREATE\"]: if '*' is present, must not specify other operations",
        ],
    );

    check(
        json!({"apiVersions": [], "scope": "Near"}),
        &[
            "apiVersions: Required value",
            "scope: Unsupported value: \"Near\": supported values: \"*\", \"Cluster\", \"Namespaced\"",
        ],
    );

    check(
        json!({"resources": ["pods/*", "pods/log"]}),
        &["resources[1]: Invalid value: \"pods/log\": if 'pods/*' is present, must not specify pods/log"],
    );

    check(
        json!({"resources": ["*", "pods"]}),
        &[
            "resources: Invalid value: [\"*\",\"pods\"]: if '*' is present, must not specify other resources without subresources",
        ],
    );
}

#[test]
fn client_configurations() {
    let check = |client: Value, texts: &[&str]| check(json!({"clientConfig": client}), texts);
    let neither = "clientConfig: Required value: exactly one of url or service is required";
    check(json!({}), &[neither]);

    check(
        json!({"url": "https://a", "service": {"name": "s", "namespace": "n"}}),
        &[neither],
    );

    check(
        json!({"service": {"name": "s", "namespace": "n", "path": "/a/b/"}}),
        &[],
    );

    check(json!({"url": "https://[::1]:8443/a"}), &[]);

    check(
        json!({"url": "ftp://x"}),
        &[
            "clientConfig.url: Invalid value: \"ftp\": 'https' is the only allowed URL scheme; desired format: https://host[/path]",
        ],
    );

    check(
        json!({"url": "https://a:b@c/?d#e"}),
        &[
            "clientConfig.url: Invalid value: \"a:b\": user information is not permitted in the URL",
            "clientConfig.url: Invalid value: \"e\": fragments are not permitted in the URL",
            "clientConfig.url: Invalid value: \"d\": query parameters are not permitted in the URL",
        ],
    );

    check(
        json!({"service": {"name": "s", "namespace": "n", "port": 0, "path": "a//b"}}),
        &[
            "clientConfig.service.port: Invalid value: 0: port is not valid: must be between 1 and 65535, inclusive",
            "clientConfig.service.path: Invalid value: \"a//b\": must start with a '/'",
            "clientConfig.service.path: Invalid value: \"a//b\": segment[0] may not be empty",
            "clientConfig.service.path: Invalid value: \"a//b\": segment[1] may not be empty",
        ],
    );
}

#[test]
fn stored_values_of_older_versions_stay_valid() {
    let old = configuration(json!({"sideEffects": "Some", "admissionReviewVersions": ["v2"]}));
    let mut new = old.clone();
    new["webhooks"][0]["timeoutSeconds"] = json!(5);
    new["metadata"]["resourceVersion"] = json!("1");
    let errors = ValidatingWebhookStrategy.validate_update(Subresource::None, &new, &old);
    assert!(errors.is_empty(), "{errors:?}");
}
