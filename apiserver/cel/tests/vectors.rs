//! Compares the crate with upstream: 800 expressions with their results, errors, types and costs.
//!
//! The comments at the top of `vectors.jsonl` explain the format. `accepted.tsv` lists the differences with their reasons.

use std::collections::BTreeMap;
use std::sync::Arc;

use cel_k8s::{
    AuthzCheck, AuthzDecision, CelAuthorizer, CelEnvironment, CelType, CelValue, CompileError, DeclType,
    MapValue, Variables, limits,
};
use json_tree::{Value as Tree, json};

const VECTORS: &str = include_str!("vectors.jsonl");
const ACCEPTED: &str = include_str!("accepted.tsv");
/// The percentage of vectors that must be equal.
const EQUAL_MIN: usize = 98;

#[test]
fn expressions_have_the_outcomes_of_upstream() {
    let accepted: BTreeMap<&str, &str> = ACCEPTED
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('\t'))
        .collect();

    let mut fixtures = BTreeMap::from([(
        String::new(),
        Fixture::new(&json!({"schema": {"type": "object"}})),
    )]);

    let mut wrong = Vec::new();
    let mut total = 0;
    let mut different = Vec::new();

    for line in VECTORS.lines().filter(|line| !line.starts_with('#')) {
        let vector: Tree = serde_json::from_str(line).expect("a well-formed vector");
        let fixture = vector["fixture"].as_str().unwrap_or_default().to_owned();

        if vector.get("expr").is_none() {
            fixtures.insert(fixture, Fixture::new(&vector));
            continue;
        }

        total += 1;
        let found = fixtures[&fixture].outcome(&vector);
        let id = vector["id"].as_str().expect("a well-formed vector");

        let expected = json!({
            "compileError": vector["compileError"], "programError": vector["programError"], "error": vector["error"],
            "type": vector["type"], "result": vector["result"], "cost": vector["cost"], "maxCost": vector["maxCost"],
        });

        let unequal: Vec<String> = expected
            .as_object()
            .expect("a well-formed vector")
            .iter()
            .filter(|(key, expected)| {
                !(is_equal(&found[key.as_str()], expected) || expected.is_null() && key.ends_with("ost"))
            })
            .map(|(key, expected)| format!("  {key}: {}\n    expected {expected}", found[key.as_str()]))
            .collect();

        if !unequal.is_empty() {
            different.push(id.to_owned());
        }

        if unequal.is_empty() == accepted.contains_key(id) {
            wrong.push(format!("{id}: {}\n{}", vector["expr"], unequal.join("\n")));
        }
    }

    assert!(
        wrong.is_empty(),
        "{} of {total} vectors:\n{}",
        wrong.len(),
        wrong.join("\n")
    );

    assert!(
        different.len() * 100 <= total * (100 - EQUAL_MIN),
        "{} differences are too many",
        different.len()
    );
}

/// Data that several expressions share.
struct Fixture {
    schema: Option<Arc<DeclType>>,
    variables: Tree,
    optional_old_self: bool,
    rules: Rules,
}

impl Fixture {
    fn new(fixture: &Tree) -> Self {
        let schema = fixture
            .get("schema")
            .map(|schema| Arc::new(DeclType::from_openapi(schema, false).expect("a well-formed vector")));

        let mut variables = fixture["vars"].clone();

        if variables.is_null() {
            variables = json!({"self": {}});
        }

        Self {
            schema,
            variables,
            optional_old_self: fixture["optionalOldSelf"] == true,
            rules: Rules(
                fixture["allow"].as_array().cloned().unwrap_or_default(),
                fixture["vars"].clone(),
            ),
        }
    }

    fn outcome(&self, vector: &Tree) -> Tree {
        let environment = match (&self.schema, vector["env"].as_str()) {
            (Some(schema), Some("crd") | None) => {
                CelEnvironment::for_rules(schema.clone(), self.optional_old_self)
            }
            (_, Some("map")) => CelEnvironment::for_admission()
                .with("params", CelType::Dyn)
                .with_mutations(),
            _ => CelEnvironment::for_admission().with("params", CelType::Dyn),
        };

        let program = match environment.compile(vector["expr"].as_str().expect("a well-formed vector")) {
            Ok(program) => program,
            Err(CompileError::Invalid(error)) => return json!({"compileError": error}),
            Err(CompileError::Constant(error)) => return json!({"programError": error}),
        };

        let evaluation = program.evaluate(&self.values(), limits::EXPRESSION);
        let mut outcome = json!({"cost": evaluation.cost, "type": program.result_type().to_string()});

        if program.uses("oldSelf") || self.schema.is_some() {
            outcome["maxCost"] = program.cost_max().into();
        }

        match evaluation.result {
            Ok(value) => outcome["result"] = shown(&value),
            Err(error) => outcome["error"] = error.to_string().into(),
        }

        outcome
    }

    fn values(&self) -> Variables<'_> {
        let mut variables = Variables::new();

        if let Some(schema) = &self.schema {
            for name in ["self", "oldSelf"] {
                let value = self
                    .variables
                    .get(name)
                    .map(|tree| CelValue::typed(tree, schema).expect("a well-formed vector"));

                variables = match value {
                    value if self.optional_old_self && name == "oldSelf" => {
                        variables.with(name, CelValue::optional(value))
                    }
                    Some(value) => variables.with(name, value),
                    None => variables,
                };
            }

            return variables;
        }

        for name in ["object", "oldObject", "request", "params", "namespaceObject"] {
            variables = variables.with(name, CelValue::json(&self.variables[name]));
        }

        let check = AuthzCheck {
            group: "apps".to_owned(),
            resource: "deployments".to_owned(),
            namespace: "shop".to_owned(),
            name: "web".to_owned(),
            ..AuthzCheck::default()
        };

        variables
            .with("authorizer", CelValue::authorizer(&self.rules))
            .with(
                "authorizer.requestResource",
                CelValue::request_resource(&self.rules, check),
            )
    }
}

/// The rules of the mock authorizer, and the variables, which contain the user.
struct Rules(Vec<Tree>, Tree);

impl CelAuthorizer for Rules {
    fn authorize(&self, check: &AuthzCheck) -> AuthzDecision {
        let user = match &check.service_account {
            Some((namespace, name)) => format!("system:serviceaccount:{namespace}:{name}"),
            None => self.1["request"]["userInfo"]["username"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
        };

        let fields = BTreeMap::from([
            ("User", user.as_str()),
            ("Verb", &check.verb),
            ("Group", &check.group),
            ("Resource", &check.resource),
            ("Subresource", &check.subresource),
            ("Namespace", &check.namespace),
            ("Name", &check.name),
            ("Path", check.path.as_deref().unwrap_or_default()),
        ]);

        let matches = |rule: &&Tree| {
            rule.as_object()
                .expect("a well-formed vector")
                .iter()
                .all(|(key, value)| fields.get(key.as_str()).is_none_or(|field| value == field))
        };

        let decision = |allowed, reason: &str| AuthzDecision {
            allowed,
            reason: reason.to_owned(),
            error: None,
        };

        match self.0.iter().find(matches) {
            None => decision(false, "no rule"),
            Some(rule) if rule.get("Error").is_some() => AuthzDecision {
                error: rule["Error"].as_str().map(str::to_owned),
                ..AuthzDecision::default()
            },
            Some(rule) => match rule["Deny"].as_str() {
                Some(reason) => decision(false, reason),
                None => decision(true, "a rule allows it"),
            },
        }
    }
}

/// Writes a value as the vectors do.
fn shown(value: &CelValue<'_>) -> Tree {
    match value {
        CelValue::Uint(value) => json!({"$uint": value}),
        CelValue::Double(value) if value.is_nan() => json!({"$double": "NaN"}),
        CelValue::Double(value) if value.is_infinite() => {
            json!({"$double": if *value > 0.0 { "Infinity" } else { "-Infinity" }})
        }
        CelValue::Double(value) => json!({"$double": value}),
        CelValue::Bytes(_) => json!({"$bytes": value.to_json().expect("a well-formed vector")}),
        CelValue::Timestamp(_) => json!({"$timestamp": value.to_json().expect("a well-formed vector")}),
        CelValue::Duration(_) => json!({"$duration": value.to_json().expect("a well-formed vector")}),
        CelValue::Type(name) => json!({"$type": name}),
        CelValue::Optional(None) => json!({"$none": true}),
        CelValue::Optional(Some(value)) => json!({"$some": shown(value)}),
        CelValue::Quantity(_) => json!({"$quantity": value.to_json().expect("a well-formed vector")}),
        CelValue::Ip(_) => json!({"$ip": value.to_json().expect("a well-formed vector")}),
        CelValue::Cidr(_) => json!({"$cidr": value.to_json().expect("a well-formed vector")}),
        CelValue::Url(_) => json!({"$url": value.to_json().expect("a well-formed vector")}),
        CelValue::Semver(_) => json!({"$semver": value.to_json().expect("a well-formed vector")}),
        CelValue::Format(format) => json!({"$format": format.title}),
        CelValue::List(list) => list
            .iter()
            .map(|item| shown(&item.expect("a well-formed vector")))
            .collect(),
        CelValue::Map(map) => shown_map(map),
        CelValue::Struct(object) if &*object.name == "JSONPatch" => {
            json!({"$patch": value.to_json().expect("a well-formed vector")})
        }
        CelValue::Struct(object) => {
            json!({"$object": &*object.name, "fields": value.to_json().expect("a well-formed vector")})
        }
        CelValue::Access(_) => Tree::Null,
        CelValue::Null | CelValue::Bool(_) | CelValue::Int(_) | CelValue::String(_) => {
            value.to_json().expect("a well-formed vector")
        }
    }
}

fn shown_map(map: &MapValue<'_>) -> Tree {
    let entries: Vec<(Tree, Tree)> = map
        .entries()
        .map(|(key, value)| (shown(&key), shown(&value.expect("a well-formed vector"))))
        .collect();

    if entries.iter().all(|(key, _)| key.is_string()) {
        let fields = entries
            .into_iter()
            .map(|(key, value)| (key.as_str().expect("a well-formed vector").to_owned(), value));

        return Tree::Object(fields.collect());
    }

    json!({"$map": entries})
}

/// Compares JSON. Whole numbers equal the same number as a double.
fn is_equal(found: &Tree, expected: &Tree) -> bool {
    match (found, expected) {
        (Tree::Number(found), Tree::Number(expected)) => {
            found == expected || (found.is_f64() && found.as_f64() == expected.as_f64())
        }
        (Tree::Array(found), Tree::Array(expected)) => {
            found.len() == expected.len()
                && found
                    .iter()
                    .zip(expected)
                    .all(|(found, expected)| is_equal(found, expected))
        }
        (Tree::Object(found), Tree::Object(expected)) => {
            found.len() == expected.len()
                && found.iter().all(|(key, found)| {
                    expected
                        .get(key)
                        .is_some_and(|expected| is_equal(found, expected))
                })
        }
        _ => found == expected,
    }
}
