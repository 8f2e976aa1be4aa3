//! Defaults, errors and columns of policies and bindings.

use json_tree::{Value, json};

use super::binding::{MutatingBindingStrategy, ValidatingBindingStrategy};
use super::mutating_policy::MutatingPolicyStrategy;
use super::validating_policy::ValidatingPolicyStrategy;
use crate::{Strategy, Subresource};

/// A valid object of a kind with changes in its spec.
fn object(spec: Value, change: Value) -> Value {
    let mut object = json!({"metadata": {"name": "x"}, "spec": spec});

    for (key, value) in change.as_object().expect("an object") {
        object["spec"][key] = value.clone();
    }

    object
}

fn constraints(operation: &str) -> Value {
    let rule =
        json!({"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});

    json!({"resourceRules": [rule]})
}

fn validating(change: Value) -> Value {
    let constraints = constraints("CREATE");

    object(
        json!({"matchConstraints": constraints, "validations": [{"expression": "true"}]}),
        change,
    )
}

fn mutating(change: Value) -> Value {
    let mutation =
        json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{}"}});

    let constraints = constraints("CREATE");

    object(
        json!({"matchConstraints": constraints, "mutations": [mutation], "reinvocationPolicy": "Never"}),
        change,
    )
}

fn check(strategy: &dyn Strategy, mut object: Value, texts: &[&str]) {
    strategy.default(&mut object);
    let errors = strategy.validate(&object);

    let found: Vec<String> = errors
        .iter()
        .map(|error| error.to_string().replacen("spec.", "", 1))
        .collect();

    assert_eq!(found, texts, "{object}");
}

#[test]
fn defaults() {
    let mut policy = validating(json!({}));
    ValidatingPolicyStrategy.default(&mut policy);
    assert_eq!(policy["spec"]["failurePolicy"], "Fail");
    let expected = json!({"matchPolicy": "Equivalent", "namespaceSelector": {}, "objectSelector": {}});

    for (key, value) in expected.as_object().expect("an object") {
        assert_eq!(&policy["spec"]["matchConstraints"][key], value, "{key}");
    }

    assert_eq!(
        policy["spec"]["matchConstraints"]["resourceRules"][0]["scope"],
        "*"
    );

    let mut binding = json!({"spec": {"policyName": "p"}});
    ValidatingBindingStrategy.default(&mut binding);
    assert_eq!(binding, json!({"spec": {"policyName": "p"}}));
}

#[test]
fn variables_are_known_to_later_expressions() {
    let two = json!([{"name": "a", "expression": "1"}, {"name": "b", "expression": "variables.a + 1"}]);
    let uses = json!([{"expression": "variables.b > 1"}]);

    check(
        &ValidatingPolicyStrategy,
        validating(json!({"variables": two, "validations": uses})),
        &[],
    );

    let unknown = json!([{"expression": "variables.a && variables.c"}]);

    check(
        &ValidatingPolicyStrategy,
        validating(json!({"variables": [{"name": "a", "expression": "true"}], "validations": unknown})),
        &[
            "validations[0].expression: Invalid value: \"variables.a && variables.c\": compilation failed: ERROR: <input>:1:25: undefined field 'c'\n | variables.a && variables.c\n | ........................^",
        ],
    );

    check(
        &ValidatingPolicyStrategy,
        validating(json!({"variables": [{"name": "if", "expression": " "}]})),
        &[
            "variables[0].name: Invalid value: \"if\": must be a valid CEL identifier",
            "variables[0].expression: Required value: expression is not specified",
        ],
    );
}

#[test]
fn expressions_have_their_types_and_variables() {
    let check = |validation: Value, texts: &[&str]| {
        check(
            &ValidatingPolicyStrategy,
            validating(json!({"validations": [validation]})),
            texts,
        );
    };

    let error = |place: &str, name: &str, source: &str| {
        let dots = ".".repeat(source.find(name).expect("the name is in the source"));
        let column = dots.len() + 1;

        format!(
            "validations[0].{place}: Invalid value: \"{source}\": compilation failed: ERROR: <input>:1:{column}: undeclared reference to '{name}' (in container '')\n | {source}\n | {dots}^"
        )
    };

    check(
        json!({"expression": "authorizer.path('/').check('get').allowed()"}),
        &[],
    );

    let text = "authorizer.path('/').check('get').reason()";
    let expected = error("messageExpression", "authorizer", text);

    check(
        json!({"expression": "true", "messageExpression": text}),
        &[&expected],
    );

    check(
        json!({"expression": "params.x"}),
        &[&error("expression", "params", "params.x")],
    );

    check(
        json!({"expression": "1", "message": "a\nb", "reason": "Unauthorized"}),
        &[
            "validations[0].expression: Invalid value: \"1\": must evaluate to bool but got int",
            "validations[0].message: Invalid value: \"a\\nb\": must not contain line breaks",
            "validations[0].reason: Unsupported value: \"Unauthorized\": supported values: \"Forbidden\", \"Invalid\", \"RequestEntityTooLarge\"",
        ],
    );
}

#[test]
fn audit_annotations() {
    let annotations = json!([{"key": "k", "valueExpression": "1"}, {"key": "k", "valueExpression": "null"}]);

    check(
        &ValidatingPolicyStrategy,
        validating(json!({"auditAnnotations": annotations, "validations": []})),
        &[
            "auditAnnotations[0].valueExpression: Invalid value: \"1\": must evaluate to one of [string null_type] but got int",
            "auditAnnotations[1].key: Duplicate value: \"k\"",
        ],
    );
}

#[test]
fn mutations() {
    check(&MutatingPolicyStrategy, mutating(json!({})), &[]);
    let both = json!([{"patchType": "JSONPatch", "jsonPatch": {"expression": "[]"}, "applyConfiguration": {"expression": "Object{}"}}]);

    check(
        &MutatingPolicyStrategy,
        mutating(json!({"mutations": both, "reinvocationPolicy": "Sometimes"})),
        &[
            "mutations[0].jsonPatch.expression: Invalid value: \"[]\": must evaluate to list(JSONPatch) but got list(dyn)",
            "mutations[0].applyConfiguration: Invalid value: \"{applyConfiguration}\": must not be specified when patchType is JSONPatch",
            "reinvocationPolicy: Unsupported value: \"Sometimes\": supported values: \"IfNeeded\", \"Never\"",
        ],
    );

    check(
        &MutatingPolicyStrategy,
        mutating(json!({"matchConstraints": constraints("DELETE")})),
        &[
            "matchConstraints.resourceRules.operations: Unsupported value: \"DELETE\": supported values: \"*\", \"CONNECT\", \"CREATE\", \"UPDATE\"",
        ],
    );
}

#[test]
fn bindings() {
    let binding = |change: Value| object(json!({"policyName": "p", "validationActions": ["Deny"]}), change);
    check(&ValidatingBindingStrategy, binding(json!({})), &[]);

    check(
        &ValidatingBindingStrategy,
        binding(
            json!({"validationActions": ["Deny", "Warn"], "paramRef": {"parameterNotFoundAction": "Allow"}}),
        ),
        &[
            "paramRef: Required value: one of name or selector must be specified",
            "validationActions: Invalid value: [\"Deny\",\"Warn\"]: must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)",
        ],
    );

    check(
        &MutatingBindingStrategy,
        binding(json!({"policyName": ""})),
        &["policyName: Required value"],
    );
}

#[test]
fn columns_show_parameters() {
    let cell = |strategy: &dyn Strategy, spec: Value| {
        strategy.row(&json!({"spec": spec}), jiff::Timestamp::UNIX_EPOCH)[2].clone()
    };

    assert_eq!(cell(&ValidatingPolicyStrategy, json!({})), "<unset>");
    let kind = json!({"apiVersion": "v1", "kind": "ConfigMap"});

    assert_eq!(
        cell(&MutatingPolicyStrategy, json!({"paramKind": kind})),
        "v1/ConfigMap"
    );

    for (reference, expected) in [
        (json!({"name": "a"}), "*/a"),
        (json!({"name": "a", "namespace": "b"}), "b/a"),
        (
            json!({"selector": {"matchLabels": {"k": "v"}}}),
            "&LabelSelector{MatchLabels:map[string]string{k: v,},MatchExpressions:[]LabelSelectorRequirement{},}",
        ),
    ] {
        assert_eq!(
            cell(&ValidatingBindingStrategy, json!({"paramRef": reference})),
            expected
        );
    }
}

#[test]
fn unchanged_match_conditions_are_not_checked_again() {
    let old = validating(json!({"matchConditions": [{"name": "a", "expression": "no.longer.valid"}]}));
    let mut new = old.clone();
    ValidatingPolicyStrategy.default(&mut new);
    new["metadata"]["resourceVersion"] = json!("1");

    assert!(
        ValidatingPolicyStrategy
            .validate_update(Subresource::None, &new, &old)
            .is_empty()
    );

    new["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": "ConfigMap"});

    assert_eq!(
        ValidatingPolicyStrategy
            .validate_update(Subresource::None, &new, &old)
            .len(),
        1
    );
}
