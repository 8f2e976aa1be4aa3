//! The CEL expressions of the files for authentication and authorization.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication/cel`, `k8s.io/apiserver/pkg/authorization/cel`.

use std::collections::BTreeMap;

use cel_k8s::{CelEnvironment, CelType, CelValue, Program, Variables, limits};

use crate::Tree;

/// The use of an expression, which determines its variable and the type of its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExpressionKind {
    ClaimMapping,
    ClaimRule,
    UserRule,
    MatchCondition,
}

/// Compiled expressions by their kind and source.
#[derive(Clone, Debug, Default)]
pub(crate) struct CompiledExpressions(BTreeMap<ExpressionKind, BTreeMap<String, Program>>);

impl CompiledExpressions {
    /// Compiles and keeps an expression. The error says what is wrong with it.
    pub(crate) fn add(&mut self, kind: ExpressionKind, source: &str) -> Result<(), String> {
        let environment = CelEnvironment::new().with(kind.variable(), kind.declared());

        // A file is read before the settings of the cluster are known, so it cannot use the preview.
        let program = cel_k8s::CelRelease::Served
            .apply(|| environment.compile(source))
            .map_err(|error| error.to_string())?;

        if kind != ExpressionKind::ClaimMapping
            && !matches!(program.result_type(), CelType::Bool | CelType::Dyn)
        {
            return Err("must evaluate to bool".to_owned());
        }

        self.0.entry(kind).or_default().insert(source.to_owned(), program);
        Ok(())
    }

    /// Evaluates an expression. A result that is neither null, a boolean, a text nor a list is an empty object.
    pub(crate) fn evaluate(&self, kind: ExpressionKind, source: &str, input: &Tree) -> Result<Tree, String> {
        let program = self.0.get(&kind).and_then(|programs| programs.get(source));
        let program = program.ok_or_else(|| format!("expression '{source}' is not compiled"))?;

        // Names such as `a.b` may be written as `a__dot__b`.
        let escaped = source.contains("__").then(|| with_escaped_keys(input));

        let variables =
            Variables::new().with(kind.variable(), CelValue::json(escaped.as_ref().unwrap_or(input)));

        let result = program
            .evaluate(&variables, limits::EXPRESSION)
            .result
            .and_then(|value| match value {
                CelValue::Null | CelValue::Bool(_) | CelValue::String(_) | CelValue::List(_) => {
                    value.to_json()
                }
                _ => Ok(Tree::Object(json_tree::Map::new())),
            });

        result.map_err(|error| format!("expression '{source}' resulted in error: {error}"))
    }
}

impl ExpressionKind {
    fn variable(self) -> &'static str {
        match self {
            Self::ClaimMapping | Self::ClaimRule => "claims",
            Self::UserRule => "user",
            Self::MatchCondition => "request",
        }
    }

    fn declared(self) -> CelType {
        let texts = || CelType::list(CelType::String);

        let of_user = vec![
            ("groups", texts()),
            ("extra", CelType::map(CelType::String, texts())),
        ];

        match self {
            Self::ClaimMapping | Self::ClaimRule => CelType::map(CelType::String, CelType::Dyn),
            Self::UserRule => object("UserInfo", "username uid", of_user),
            Self::MatchCondition => {
                let requirements = CelType::list(object(
                    "SelectorRequirement",
                    "key operator",
                    vec![("values", texts())],
                ));

                let selector =
                    |name| object(name, "rawSelector", vec![("requirements", requirements.clone())]);

                let selectors = vec![
                    ("fieldSelector", selector("FieldSelectorAttributes")),
                    ("labelSelector", selector("LabelSelectorAttributes")),
                ];

                let names = "namespace verb group version resource subresource name";

                let attributes = vec![
                    (
                        "resourceAttributes",
                        object("ResourceAttributes", names, selectors),
                    ),
                    (
                        "nonResourceAttributes",
                        object("NonResourceAttributes", "path verb", Vec::new()),
                    ),
                ];

                object(
                    "SubjectAccessReviewSpec",
                    "user uid",
                    [of_user, attributes].concat(),
                )
            }
        }
    }
}

/// A type with text fields, whose names are separated by blanks, and other fields.
fn object(name: &str, texts: &str, others: Vec<(&str, CelType)>) -> CelType {
    let fields = texts.split(' ').map(|name| (name, CelType::String)).chain(others);

    CelType::object(
        format!("kubernetes.{name}"),
        fields.map(|(name, of)| (name.to_owned(), of)),
    )
}

fn with_escaped_keys(tree: &Tree) -> Tree {
    match tree {
        Tree::Array(items) => items.iter().map(with_escaped_keys).collect(),
        Tree::Object(fields) => {
            let mut all = values::object(
                fields
                    .iter()
                    .map(|(key, value)| (key.clone(), with_escaped_keys(value))),
            );

            for (key, value) in fields {
                // The copy has no escaped keys of its own: they would double the size at each level.
                all.extend(
                    cel_k8s::escape(key)
                        .filter(|escaped| escaped != key)
                        .map(|escaped| (escaped, value.clone())),
                );
            }

            Tree::Object(all)
        }
        other => other.clone(),
    }
}
