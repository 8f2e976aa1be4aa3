//! Expressions that select devices for ResourceClaims, and the variable `device` that they read.
//!
//! Upstream: `k8s.io/dynamic-resource-allocation/cel`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use json_tree::{Value as Tree, json};
use values::quantity::Quantity;

use crate::environment::CelEnvironment;
use crate::limits;
use crate::program::{Program, Variables};
use crate::types::CelType;
use crate::types::schema::DeclType;
use crate::value::{CelMapKey, CelValue, MapValue, Semver};

/// A compiled selector.
#[derive(Debug, Clone)]
pub struct CelDeviceSelector(Program);

impl CelDeviceSelector {
    /// Compiles an expression. The error is upstream's message.
    pub fn compile(expression: &str) -> Result<Self, String> {
        static ENVIRONMENT: LazyLock<CelEnvironment> = LazyLock::new(environment);

        let program = ENVIRONMENT
            .compile(expression)
            .map_err(|error| error.to_string())?;

        match program.result_type() {
            CelType::Bool | CelType::Dyn => Ok(Self(program)),
            other => Err(format!("must evaluate to bool or the unknown type, not {other}")),
        }
    }

    /// Whether the evaluation for the largest valid device may exceed the cost limit.
    pub fn is_too_complex(&self) -> bool {
        self.0.cost_max() > limits::EXPRESSION
    }

    /// Evaluates the selector for an entry of `spec.devices` in a ResourceSlice of `driver`.
    pub fn matches(&self, driver: &str, device: &Tree) -> Result<bool, String> {
        let fields = [
            ("driver", CelValue::text(driver)),
            (
                "allowMultipleAllocations",
                CelValue::Bool(device["allowMultipleAllocations"] == true),
            ),
            ("attributes", by_domain(driver, &device["attributes"], attribute)),
            ("capacity", by_domain(driver, &device["capacity"], capacity)),
        ];

        let variables =
            Variables::new().with("device", CelValue::Map(MapValue::Shared(entries(fields.into()))));

        match self.0.evaluate(&variables, limits::EXPRESSION).result {
            Ok(CelValue::Bool(matches)) => Ok(matches),
            Ok(other) => Err(format!(
                "CEL result of type {} could not be converted to bool",
                other.type_name()
            )),
            Err(error) => Err(error.to_string()),
        }
    }
}

fn environment() -> CelEnvironment {
    let nested = |of| CelType::map(CelType::String, CelType::map(CelType::String, of));

    let fields = [
        ("driver", CelType::String),
        ("allowMultipleAllocations", CelType::Bool),
        ("attributes", nested(CelType::Dyn)),
        ("capacity", nested(CelType::Named("kubernetes.Quantity"))),
    ];

    let device = CelType::object(
        "kubernetes.DRADevice",
        fields.map(|(name, of)| (name.to_owned(), of)),
    );

    // Values have at most 64 bytes, and the estimation counts four bytes for a character.
    let text = json!({ "type": "string", "maxLength": 16 });

    let map =
        |values: &Tree| json!({ "type": "object", "maxProperties": 32, "additionalProperties": values });

    let domains = map(&map(&text));
    let sizes = json!({ "type": "object", "properties": { "driver": text, "attributes": domains, "capacity": domains } });
    CelEnvironment::with_bindings(DeclType::from_openapi(&sizes, false)).with("device", device)
}

/// Groups values by the domain of their names. A name without a domain belongs to the driver.
fn by_domain<'a>(driver: &str, named: &'a Tree, read: fn(&'a Tree) -> Option<CelValue<'a>>) -> CelValue<'a> {
    let mut domains = BTreeMap::<&str, Vec<(&str, CelValue<'a>)>>::new();

    for (name, tree) in named.as_object().into_iter().flatten() {
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));

        domains
            .entry(domain)
            .or_default()
            .extend(read(tree).map(|value| (name, value)));
    }

    let domains = domains
        .into_iter()
        .map(|(domain, values)| (domain, CelValue::Map(MapValue::Shared(entries(values)))));

    CelValue::Map(MapValue::Domains(entries(domains.collect())))
}

#[expect(
    clippy::mutable_key_type,
    reason = "a map of JSON only caches its parsed members, and is no key"
)]
fn entries<'a>(named: Vec<(&str, CelValue<'a>)>) -> Arc<BTreeMap<CelMapKey<'a>, CelValue<'a>>> {
    let mut entries = BTreeMap::new();

    for (name, value) in named {
        entries.insert(
            CelMapKey::new(CelValue::text(name)).expect("a text is a key"),
            value,
        );
    }

    Arc::new(entries)
}

fn attribute(tree: &Tree) -> Option<CelValue<'_>> {
    match tree["version"].as_str() {
        Some(version) => Some(CelValue::Semver(Arc::new(Semver::parse(version).ok()?))),
        None => tree.as_object()?.values().next().map(CelValue::json),
    }
}

fn capacity(tree: &Tree) -> Option<CelValue<'_>> {
    Some(CelValue::Quantity(Arc::new(
        Quantity::from_tree(&tree["value"]).ok()?,
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(expression: &str, expected: Result<bool, &str>) {
        let device = json!({
            "attributes": { "model": { "string": "large" }, "other.io/api": { "version": "1.2.3" }, "new": { "bool": true } },
            "capacity": { "memory": { "value": "8Gi" } },
        });

        let result = CelDeviceSelector::compile(expression).and_then(|selector| {
            assert!(!selector.is_too_complex(), "{expression}");
            selector.matches("gpu.io", &device)
        });

        assert_eq!(result, expected.map_err(str::to_owned), "{expression}");
    }

    #[test]
    fn selectors_read_attributes_and_capacities_by_domain() {
        check(
            "device.driver == 'gpu.io' && !device.allowMultipleAllocations",
            Ok(true),
        );

        check(
            "device.attributes['gpu.io'].model.lowerAscii().matches('^l.*e$')",
            Ok(true),
        );

        check("device.attributes['gpu.io'].new", Ok(true));

        check(
            "device.attributes['other.io'].api.isGreaterThan(semver('1.0.0'))",
            Ok(true),
        );

        check(
            "device.capacity['gpu.io'].memory.compareTo(quantity('9Gi')) >= 0",
            Ok(false),
        );

        check(
            "cel.bind(gpu, device.attributes['gpu.io'], gpu.new && gpu.model.contains('arg'))",
            Ok(true),
        );

        check("has(device.attributes['unknown.io'].model)", Ok(false));
        check("'unknown.io' in device.attributes", Ok(false));

        check(
            "device.attributes['unknown.io'].model == 'a'",
            Err("no such key: model"),
        );

        check("1", Err("must evaluate to bool or the unknown type, not int"));
    }

    #[test]
    fn only_selectors_can_bind_variables() {
        assert!(CelEnvironment::new().compile("cel.bind(a, true, a)").is_err());
    }
}
