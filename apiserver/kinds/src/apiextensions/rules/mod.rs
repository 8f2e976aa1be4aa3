//! Validation rules of custom resources (`x-kubernetes-validations`).
//!
//! [`CompiledRule`] compiles one rule, [`RuleNode`] contains the rules of a whole schema, and [`evaluate`] applies them to an object.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel`.

mod evaluate;
mod ratchet;

use std::sync::Arc;

use cel_k8s::{CelEnvironment, CelType, CompileError, DeclType, Program};
use json_tree::Value;
use schema::ListKind;
use schema::structural::StructuralSchema;

use super::{effort, field_path};
use crate::field::FieldErrorType;
use crate::tree::{at, bool_at, list_at, str_at};

pub(super) use evaluate::{BUDGET, RuleEvaluation, STEPS_MAX, evaluate};

/// The name of the extension.
pub(super) const RULES: &str = "x-kubernetes-validations";

/// A compiled rule.
pub(super) struct CompiledRule {
    /// The expression, or why it cannot be used.
    pub(super) program: Result<Program, String>,
    /// The expression that returns the message.
    pub(super) message_program: Result<Option<Program>, String>,
    /// Whether the rule also runs when there is no old value.
    is_old_optional: bool,
    /// The name of the rule in errors: its message or its expression.
    title: String,
    has_message: bool,
    message_source: String,
    reason: FieldErrorType,
    /// The field below the value to which errors belong.
    field: Option<String>,
}

impl CompiledRule {
    /// Compiles the rules of a schema. Returns `None` if expressions cannot see such values.
    pub(super) fn read_all(
        rules: &[Value],
        schema: &Value,
        is_resource: bool,
    ) -> Option<(Arc<DeclType>, Vec<Self>)> {
        if !spend_types(schema, 0) {
            return None;
        }

        let types = Arc::new(DeclType::from_openapi(schema, is_resource)?);
        let environments = [false, true].map(|optional| CelEnvironment::for_rules(types.clone(), optional));
        let has_paths = rules.iter().any(|rule| !str_at(rule, "fieldPath").is_empty());

        let fields = if has_paths {
            StructuralSchema::read(schema)
        } else {
            StructuralSchema::default()
        };

        Some((
            types,
            rules
                .iter()
                .map(|rule| Self::read(rule, &environments, &fields))
                .collect(),
        ))
    }

    fn read(rule: &Value, environments: &[CelEnvironment; 2], fields: &StructuralSchema) -> Self {
        let is_old_optional = bool_at(rule, "optionalOldSelf") == Some(true);
        let environment = &environments[usize::from(is_old_optional)];
        let text = |name: &str| str_at(rule, name);

        let program = compile(environment, text("rule"), &CelType::Bool).map_err(|problem| match problem {
            RuleCompileError::Type => "cel expression must evaluate to a bool".to_owned(),
            RuleCompileError::Compile(error) => error.to_string(),
        });

        let message_program = if program.is_err() || text("messageExpression").is_empty() {
            Ok(None)
        } else {
            let compiled = compile(environment, text("messageExpression"), &CelType::String);

            compiled.map(Some).map_err(|problem| match problem {
                RuleCompileError::Type => "messageExpression must evaluate to a string".to_owned(),
                RuleCompileError::Compile(CompileError::Invalid(why)) => {
                    format!("messageExpression compilation failed: {why}")
                }
                RuleCompileError::Compile(CompileError::Constant(why)) => {
                    format!("messageExpression instantiation failed: {why}")
                }
            })
        };

        let has_message = !text("message").is_empty();

        Self {
            program,
            message_program,
            is_old_optional,
            title: text(if has_message { "message" } else { "rule" })
                .trim()
                .to_owned(),
            has_message,
            message_source: text("messageExpression").to_owned(),
            reason: match text("reason") {
                "FieldValueForbidden" => FieldErrorType::Forbidden,
                "FieldValueRequired" => FieldErrorType::Required,
                "FieldValueDuplicate" => FieldErrorType::Duplicate,
                _ => FieldErrorType::Invalid,
            },
            field: field_path::place(text("fieldPath"), fields),
        }
    }

    /// Whether the rule compares the value with its predecessor.
    pub(super) fn uses_old(&self) -> bool {
        self.program.as_ref().is_ok_and(|program| program.uses("oldSelf"))
    }
}

/// Counts the [`effort`] of the types for a schema, in steps that are about their bytes. Each schema with rules has its own types
/// for everything below it, and each type has its path as its name.
fn spend_types(schema: &Value, path_bytes: usize) -> bool {
    const TYPE_BYTES: usize = 512;

    let properties = schema
        .get("properties")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();

    let others = ["items", "additionalProperties"]
        .into_iter()
        .filter_map(|name| Some((name, schema.get(name)?)));

    let lists = ["enum", "required"].map(|name| list_at(schema, name).len());

    effort::spend(TYPE_BYTES + 2 * path_bytes + effort::VISIT * lists.iter().sum::<usize>())
        && (properties
            .map(|(name, child)| (name.as_str(), child))
            .chain(others))
        .all(|(name, child)| spend_types(child, path_bytes + name.len()))
}

enum RuleCompileError {
    Type,
    Compile(CompileError),
}

fn compile(
    environment: &CelEnvironment,
    source: &str,
    wanted: &CelType,
) -> Result<Program, RuleCompileError> {
    let program = environment.compile(source).map_err(RuleCompileError::Compile)?;

    if program.result_type() == wanted {
        Ok(program)
    } else {
        Err(RuleCompileError::Type)
    }
}

/// The rules of a schema and of the schemas below it.
pub(super) struct RuleNode {
    /// The type in the schema, which some errors contain instead of the value.
    ty: String,
    /// The CEL type of the value; absent if expressions cannot read it.
    types: Option<Arc<DeclType>>,
    rules: Vec<CompiledRule>,
    /// How items of a list are identified.
    list: Option<ListKind>,
    items: Option<Box<RuleNode>>,
    /// The properties in ascending order of their names.
    properties: Vec<(Box<str>, RuleNode)>,
    additional: Option<Box<RuleNode>>,
    all_of: Vec<RuleNode>,
}

impl RuleNode {
    fn property(&self, name: &str) -> Option<&Self> {
        self.properties
            .binary_search_by(|(key, _)| (**key).cmp(name))
            .ok()
            .map(|at| &self.properties[at].1)
    }

    /// Compiles all rules of a schema. Returns `None` if there are none. Expressions of a whole resource can use its name.
    pub(super) fn read(schema: &Value, is_resource: bool) -> Option<Self> {
        Self::read_part(schema, schema, is_resource)
    }

    /// Compiles the rules in `part`, which is the schema itself or a part of its `allOf`. The schema determines the types.
    fn read_part(part: &Value, schema: &Value, is_resource: bool) -> Option<Self> {
        let child = |name: &str| {
            let part = at(part, name)?;
            let schema = at(schema, name)?;
            let is_schema = part.is_object() && schema.is_object();

            is_schema
                .then(|| Self::read_part(part, schema, is_embedded(schema)))
                .flatten()
                .map(Box::new)
        };

        let items = child("items");
        let additional = child("additionalProperties");

        let mut properties: Vec<(Box<str>, Self)> = at(part, "properties")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .filter_map(|(name, part)| {
                let schema = schema
                    .get("properties")?
                    .get(name)
                    .filter(|schema| is_visible(schema))?;

                Some((
                    name.as_str().into(),
                    Self::read_part(part, schema, is_embedded(schema))?,
                ))
            })
            .collect();

        properties.sort_by(|a, b| a.0.cmp(&b.0));
        let all_of = list_at(part, "allOf").iter();

        let all_of: Vec<Self> = all_of
            .filter_map(|part| Self::read_part(part, schema, is_resource))
            .collect();

        let own = list_at(part, RULES);

        let is_empty = own.is_empty()
            && items.is_none()
            && additional.is_none()
            && properties.is_empty()
            && all_of.is_empty();

        if is_empty {
            return None;
        }

        let compiled = (!own.is_empty())
            .then(|| CompiledRule::read_all(own, schema, is_resource))
            .flatten();

        let (types, rules) = compiled.map_or((None, Vec::new()), |(types, rules)| (Some(types), rules));
        let ty = str_at(schema, "type").to_owned();
        let list = items.is_some().then(|| ListKind::read(schema)).flatten();

        Some(Self {
            ty,
            types,
            rules,
            list,
            items,
            properties,
            additional,
            all_of,
        })
    }
}

fn is_embedded(schema: &Value) -> bool {
    bool_at(schema, "x-kubernetes-embedded-resource") == Some(true)
}

/// Whether expressions can see such values. As in upstream, rules below other values do not run.
fn is_visible(schema: &Value) -> bool {
    let below = |name: &str| at(schema, name).is_none_or(|child| !child.is_object() || is_visible(child));

    bool_at(schema, "x-kubernetes-int-or-string") == Some(true)
        || match str_at(schema, "type") {
            "" => false,
            "array" => below("items"),
            "object" => below("additionalProperties"),
            _ => true,
        }
}

#[cfg(test)]
mod tests;
