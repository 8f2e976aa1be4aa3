//! Admission policies with costly expressions, and the objects that pass through them.

use json_tree::json;
use schema::Tree;

use super::expressions::expression;
use super::object::GrownObject;
use super::server::{JSON, SERVER, until};
use super::{patterns, pick};
use crate::mutate::SplitMix64;

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const DRY_RUN: &str = "/api/v1/namespaces/fields/configmaps?dryRun=All";

/// A validating or a mutating policy with its binding, and a ConfigMap that only this policy selects.
pub(super) fn policies(numbers: &mut SplitMix64) {
    let name = format!("p{}", numbers.below(usize::MAX));

    let expressions = match numbers.below(3) {
        0 => vec![format!("[{}].size() > 0", expression(numbers, "object.data")); *pick(numbers, &[1, 20])],
        _ => {
            let sources = patterns::sources(numbers);
            patterns::calls(numbers, "object.data.text", &sources)
        }
    };

    let (kind, mut spec, mut bound) = match numbers.below(3) {
        0 => ("mutating", mutating(&expressions), json!({})),
        _ => (
            "validating",
            validating(&expressions, numbers),
            json!({"validationActions": ["Deny"]}),
        ),
    };

    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});

    spec["matchConstraints"] =
        json!({"resourceRules": [rule], "objectSelector": {"matchLabels": {"policy": name}}});

    bound["policyName"] = json!(name);

    let body = |spec: &Tree| {
        json!({"metadata": {"name": name}, "spec": spec})
            .to_string()
            .into_bytes()
    };

    let mut policy = GrownObject::new(&format!("{GROUP}/{kind}admissionpolicies"), &name);

    if policy.create(JSON, body(&spec)).is_none() {
        return;
    }

    let mut binding = GrownObject::new(&format!("{GROUP}/{kind}admissionpolicybindings"), &name);
    binding.create(JSON, body(&bound)).expect("a valid binding");

    let pass = |data: Tree| {
        let map = json!({"metadata": {"name": "a", "labels": {"policy": name}}, "data": data});

        let (code, answer) = SERVER.send(
            "POST",
            DRY_RUN,
            [JSON; 2],
            map.to_string().into(),
            policy.stored_bytes,
        );

        println!("  {code}: {:.300}", String::from_utf8_lossy(&answer));
        code
    };

    // Each policy fails for an object without data.
    until("the policy applies", || pass(Tree::Null) != 201);
    pass(json!({"text": patterns::text(numbers)}));
    binding.use_and_delete(numbers);
    policy.use_and_delete(numbers);
}

/// The expressions are validations, variables, conditions, or the messages of validations that fail.
fn validating(expressions: &[String], numbers: &mut SplitMix64) -> Tree {
    let each = |entry: &dyn Fn(usize, &String) -> Tree| -> Tree {
        expressions
            .iter()
            .enumerate()
            .map(|(number, expression)| entry(number, expression))
            .collect()
    };

    let named = each(&|number, expression| json!({"name": format!("v{number}"), "expression": expression}));

    let mut spec = match numbers.below(4) {
        0 => json!({"validations": each(&|_, expression| json!({"expression": expression}))}),
        1 => {
            let validations =
                each(&|number, _| json!({"expression": format!("variables.v{number} == true")}));

            json!({"variables": named, "validations": validations})
        }
        2 => json!({"matchConditions": named, "validations": []}),
        _ => {
            let failing = |_, expression: &String| json!({"expression": "false", "messageExpression": format!("string({expression})")});
            json!({"validations": each(&failing)})
        }
    };

    let validations = spec["validations"].as_array_mut().expect("a list");
    validations.push(json!({"expression": "has(object.data)"}));
    spec
}

fn mutating(expressions: &[String]) -> Tree {
    let mutation = |expression: &String| {
        let patch = format!("[JSONPatch{{op: 'add', path: '/data/seen', value: string({expression})}}]");
        json!({"patchType": "JSONPatch", "jsonPatch": {"expression": patch}})
    };

    let has_data = "object.data.size() > 0".to_owned();
    let mutations: Tree = [&has_data].into_iter().chain(expressions).map(mutation).collect();
    json!({"reinvocationPolicy": "IfNeeded", "mutations": mutations})
}
