//! CEL expressions, which users write into definitions, policies and webhooks.

use std::sync::{Arc, LazyLock};

use cel_k8s::{CelEnvironment, CelValue, DeclType, Variables};
use json_tree::{Value as Tree, json};

/// Cost limit of an evaluation. It is low so that no input takes long.
const COST_MAX: u64 = 20_000;

static SCHEMA: LazyLock<Arc<DeclType>> = LazyLock::new(|| {
    let schema = json!({"type": "object", "properties": {
        "a": {"type": "string", "maxLength": 10},
        "n": {"type": "integer"},
        "l": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
        "m": {"type": "object", "additionalProperties": {"type": "number"}},
        "t": {"type": "string", "format": "date-time"},
        "p": {"x-kubernetes-int-or-string": true},
    }});

    Arc::new(DeclType::from_openapi(&schema, true).expect("an object"))
});

static OBJECT: LazyLock<Tree> = LazyLock::new(
    || json!({"a": "text", "n": 3, "l": ["x", "y"], "m": {"k": 0.5}, "t": "2024-05-06T07:08:09Z", "p": "50%"}),
);

/// Compiles and evaluates an expression. The cost stays within its limit, and a second evaluation has the same outcome.
pub fn expression(input: &[u8]) {
    let Ok(source) = std::str::from_utf8(input) else {
        return;
    };

    let typed = || CelValue::typed(&OBJECT, &SCHEMA).expect("the object matches its schema");
    let rules = CelEnvironment::for_rules(SCHEMA.clone(), false);

    check(
        &rules,
        source,
        &Variables::new().with("self", typed()).with("oldSelf", typed()),
    );

    let policy = CelEnvironment::for_admission().with_mutations();

    check(
        &policy,
        source,
        &Variables::new().with("object", CelValue::json(&OBJECT)),
    );
}

fn check(environment: &CelEnvironment, source: &str, variables: &Variables<'_>) {
    let program = match environment.compile(source) {
        Ok(program) => program,
        Err(error) => return assert!(!error.to_string().is_empty()),
    };

    let [first, second] = [(); 2].map(|()| program.evaluate(variables, COST_MAX));
    let text = |result: &Result<CelValue<'_>, cel_k8s::EvalError>| format!("{result:?}");

    assert_eq!(
        (first.cost, text(&first.result)),
        (second.cost, text(&second.result))
    );

    assert!(
        first.cost <= COST_MAX || first.result.is_err(),
        "cost {} without an error",
        first.cost
    );
}
