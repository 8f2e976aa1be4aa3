//! Label selectors such as `app in (x,y),tier!=1`, and `LabelSelector` objects.
//!
//! Upstream: `k8s.io/apimachinery/pkg/labels`.

use std::fmt;

use super::SelectorError;
use super::lexer::{SelectorToken, tokens};
use super::names::{key_problems, value_problems};
use crate::Tree;
use crate::budget::{FINDINGS_MAX, PATH_BYTES_MAX, abridged};

/// The operator of a condition, as it is written in a selector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LabelOperator {
    /// `=`
    Equals,
    /// `==`
    DoubleEquals,
    /// `!=`
    NotEquals,
    /// `in`
    In,
    /// `notin`
    NotIn,
    /// A key without an operator.
    Exists,
    /// `!key`
    DoesNotExist,
    /// `>`
    GreaterThan,
    /// `<`
    LessThan,
}

/// A condition on a label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelRequirement {
    /// The key of the label.
    pub key: String,
    /// The operator.
    pub operator: LabelOperator,
    /// The values to compare with. Parsed selectors have them in order and without duplicates.
    pub values: Vec<String>,
}

/// A label selector. All conditions must hold; without conditions, it matches every object.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ParsedLabelSelector {
    requirements: Vec<LabelRequirement>,
    nothing: bool,
}

impl ParsedLabelSelector {
    /// Returns a selector that matches every object.
    pub fn everything() -> Self {
        Self::default()
    }

    /// Returns a selector that matches no object.
    pub fn nothing() -> Self {
        Self {
            requirements: Vec::new(),
            nothing: true,
        }
    }

    /// Parses a `labelSelector` parameter.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let mut requirements = SelectorParser {
            tokens: tokens(text),
            at: 0,
        }
        .selector()
        .map_err(SelectorError)?;

        requirements.sort_by(|a, b| a.key.cmp(&b.key));

        Ok(Self {
            requirements,
            nothing: false,
        })
    }

    /// Reads a `LabelSelector` object. A missing one matches no object, and an empty one matches every object.
    pub fn from_tree(tree: Option<&Tree>) -> Result<Self, SelectorError> {
        let Some(Tree::Object(object)) = tree else {
            return Ok(Self::nothing());
        };

        let mut requirements = Vec::new();

        for (key, value) in object
            .get("matchLabels")
            .and_then(Tree::as_object)
            .into_iter()
            .flatten()
        {
            let value = value.as_str().unwrap_or("").to_owned();

            requirements.push(LabelRequirement::new(
                key.clone(),
                LabelOperator::Equals,
                vec![value],
            )?);
        }

        for expression in object
            .get("matchExpressions")
            .and_then(Tree::as_array)
            .into_iter()
            .flatten()
        {
            requirements.push(LabelRequirement::from_tree(expression)?);
        }

        requirements.sort_by(|a, b| a.key.cmp(&b.key));

        Ok(Self {
            requirements,
            nothing: false,
        })
    }

    /// Returns whether the selector matches every object.
    pub fn is_everything(&self) -> bool {
        self.requirements.is_empty() && !self.nothing
    }

    /// Returns the conditions, ordered by key.
    pub fn requirements(&self) -> &[LabelRequirement] {
        &self.requirements
    }

    /// Returns whether all conditions hold. `label` returns the value of a label.
    pub fn matches<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        !self.nothing
            && self
                .requirements
                .iter()
                .all(|requirement| requirement.holds(label(&requirement.key)))
    }

    /// Returns whether all conditions hold for the labels of an object.
    pub fn matches_object(&self, object: &Tree) -> bool {
        let labels = object.pointer("/metadata/labels");
        self.matches(|key| labels?.get(key)?.as_str())
    }
}

impl LabelRequirement {
    /// Creates a condition after validating the key and the values.
    pub fn new(key: String, operator: LabelOperator, values: Vec<String>) -> Result<Self, SelectorError> {
        let mut problems = Vec::new();

        let mut invalid = |path: String, value: String, detail: &str| {
            problems.push(format!("{path}: Invalid value: {value}: {detail}"))
        };

        let quoted = crate::go::quote;

        if let Some(detail) = joined(key_problems(&key)) {
            invalid("key".to_owned(), quoted(&key), &detail);
        }

        let list = || {
            format!(
                "[{}]",
                values
                    .iter()
                    .map(|value| quoted(value))
                    .collect::<Vec<_>>()
                    .join(",")
            )
        };

        match operator {
            LabelOperator::In | LabelOperator::NotIn if values.is_empty() => {
                invalid(
                    "values".to_owned(),
                    list(),
                    "for 'in', 'notin' operators, values set can't be empty",
                );
            }
            LabelOperator::Exists | LabelOperator::DoesNotExist if !values.is_empty() => {
                invalid(
                    "values".to_owned(),
                    list(),
                    "values set must be empty for exists and does not exist",
                );
            }
            LabelOperator::GreaterThan | LabelOperator::LessThan => {
                for (index, value) in values
                    .iter()
                    .enumerate()
                    .filter(|(_, value)| value.parse::<i64>().is_err())
                    .take(FINDINGS_MAX)
                {
                    let detail = "for 'Gt', 'Lt' operators, the value must be an integer";
                    invalid(format!("values[{index}]"), quoted(value), detail);
                }
            }
            _ => {}
        }

        let wrong = values
            .iter()
            .enumerate()
            .filter_map(|(index, value)| Some((index, value, joined(value_problems(value))?)));

        for (index, value, detail) in wrong.take(FINDINGS_MAX) {
            invalid(
                format!("values[{index}][{}]", abridged(&*key, PATH_BYTES_MAX)),
                quoted(value),
                &detail,
            );
        }

        match problems.len() {
            0 => Ok(Self {
                key,
                operator,
                values,
            }),
            1 => Err(SelectorError(problems.remove(0))),
            _ => Err(SelectorError(format!("[{}]", problems.join(", ")))),
        }
    }

    fn from_tree(tree: &Tree) -> Result<Self, SelectorError> {
        let text = |name: &str| tree.get(name).and_then(Tree::as_str).unwrap_or("").to_owned();

        let operator = match text("operator").as_str() {
            "In" => LabelOperator::In,
            "NotIn" => LabelOperator::NotIn,
            "Exists" => LabelOperator::Exists,
            "DoesNotExist" => LabelOperator::DoesNotExist,
            other => {
                let quoted = crate::go::quote(other);

                return Err(SelectorError(format!(
                    "{quoted} is not a valid label selector operator"
                )));
            }
        };

        let values = tree.get("values").and_then(Tree::as_array);

        let values = values
            .into_iter()
            .flatten()
            .filter_map(Tree::as_str)
            .map(str::to_owned)
            .collect();

        Self::new(text("key"), operator, values)
    }

    /// Returns whether the condition holds for the value of the label, which is `None` if the label is missing.
    pub fn holds(&self, value: Option<&str>) -> bool {
        let listed = |value: &str| self.values.iter().any(|one| one == value);

        match self.operator {
            LabelOperator::Equals | LabelOperator::DoubleEquals | LabelOperator::In => {
                value.is_some_and(listed)
            }
            LabelOperator::NotEquals | LabelOperator::NotIn => !value.is_some_and(listed),
            LabelOperator::Exists => value.is_some(),
            LabelOperator::DoesNotExist => value.is_none(),
            LabelOperator::GreaterThan => self.compared(value).is_some_and(|(label, bound)| label > bound),
            LabelOperator::LessThan => self.compared(value).is_some_and(|(label, bound)| label < bound),
        }
    }

    fn compared(&self, value: Option<&str>) -> Option<(i64, i64)> {
        let label = value?.parse().ok()?;
        let bound = self.values.first()?.parse().ok()?;
        Some((label, bound))
    }
}

fn joined(problems: Vec<String>) -> Option<String> {
    (!problems.is_empty()).then(|| problems.join("; "))
}

impl fmt::Display for ParsedLabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, requirement) in self.requirements.iter().enumerate() {
            if index > 0 {
                f.write_str(",")?;
            }

            write!(f, "{requirement}")?;
        }

        Ok(())
    }
}

impl fmt::Display for LabelRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        let values = self.values.join(",");

        match self.operator {
            LabelOperator::Equals => write!(f, "{key}={values}"),
            LabelOperator::DoubleEquals => write!(f, "{key}=={values}"),
            LabelOperator::NotEquals => write!(f, "{key}!={values}"),
            LabelOperator::In => write!(f, "{key} in ({values})"),
            LabelOperator::NotIn => write!(f, "{key} notin ({values})"),
            LabelOperator::Exists => f.write_str(key),
            LabelOperator::DoesNotExist => write!(f, "!{key}"),
            LabelOperator::GreaterThan => write!(f, "{key}>{values}"),
            LabelOperator::LessThan => write!(f, "{key}<{values}"),
        }
    }
}

struct SelectorParser {
    tokens: Vec<(SelectorToken, String)>,
    at: usize,
}

impl SelectorParser {
    fn selector(&mut self) -> Result<Vec<LabelRequirement>, String> {
        let mut requirements = Vec::new();

        loop {
            match self.value_token() {
                (SelectorToken::Identifier | SelectorToken::Not, _) => {
                    let requirement = self
                        .requirement()
                        .map_err(|error| format!("unable to parse requirement: {error}"))?;

                    requirements.push(requirement);

                    match self.take_value() {
                        (SelectorToken::End, _) => return Ok(requirements),
                        (SelectorToken::Comma, _) => self.must_go_on()?,
                        (_, text) => return Err(format!("found '{text}', expected: ',' or 'end of string'")),
                    }
                }
                (SelectorToken::End, _) => return Ok(requirements),
                (_, text) => {
                    return Err(format!(
                        "found '{text}', expected: !, identifier, or 'end of string'"
                    ));
                }
            }
        }
    }

    fn must_go_on(&self) -> Result<(), String> {
        match self.value_token() {
            (SelectorToken::Identifier | SelectorToken::Not, _) => Ok(()),
            (_, text) => Err(format!("found '{text}', expected: identifier after ','")),
        }
    }

    fn requirement(&mut self) -> Result<LabelRequirement, String> {
        let mut negated = false;
        let (mut token, mut key) = self.take_value();

        if token == SelectorToken::Not {
            negated = true;
            (token, key) = self.take_value();
        }

        if token != SelectorToken::Identifier {
            return Err(format!("found '{key}', expected: identifier"));
        }

        if let Some(detail) = joined(key_problems(&key)) {
            return Err(format!(
                "<nil>: Invalid value: {}: {detail}",
                crate::go::quote(&key)
            ));
        }

        let alone = matches!(self.value_token().0, SelectorToken::End | SelectorToken::Comma);

        let (operator, values) = match (negated, alone) {
            (true, _) => (LabelOperator::DoesNotExist, Vec::new()),
            (false, true) => (LabelOperator::Exists, Vec::new()),
            (false, false) => self.operator_and_values()?,
        };

        LabelRequirement::new(key, operator, values).map_err(|error| error.0)
    }

    fn operator_and_values(&mut self) -> Result<(LabelOperator, Vec<String>), String> {
        let (token, text) = self.take();

        let operator = match token {
            SelectorToken::In => LabelOperator::In,
            SelectorToken::NotIn => LabelOperator::NotIn,
            SelectorToken::Equals => LabelOperator::Equals,
            SelectorToken::DoubleEquals => LabelOperator::DoubleEquals,
            SelectorToken::NotEquals => LabelOperator::NotEquals,
            SelectorToken::Greater => LabelOperator::GreaterThan,
            SelectorToken::Less => LabelOperator::LessThan,
            _ => return Err(format!("found '{text}', expected: in, notin, =, ==, !=, gt, lt")),
        };

        let mut values = match operator {
            LabelOperator::In | LabelOperator::NotIn => self.set()?,
            _ => vec![self.exact()?],
        };

        values.sort();
        values.dedup();
        Ok((operator, values))
    }

    fn exact(&mut self) -> Result<String, String> {
        if matches!(self.value_token().0, SelectorToken::End | SelectorToken::Comma) {
            return Ok(String::new());
        }

        match self.take_value() {
            (SelectorToken::Identifier, text) => Ok(text),
            (_, text) => Err(format!("found '{text}', expected: identifier")),
        }
    }

    fn set(&mut self) -> Result<Vec<String>, String> {
        match self.take_value() {
            (SelectorToken::Open, _) => {}
            (_, text) => return Err(format!("found '{text}' expected: '('")),
        }

        match self.value_token() {
            (SelectorToken::Identifier | SelectorToken::Comma, _) => {
                let values = self.identifiers()?;

                // The list ends before a closing parenthesis.
                self.take_value();
                Ok(values)
            }
            (SelectorToken::Close, _) => {
                self.take_value();
                Ok(vec![String::new()])
            }
            (_, text) => Err(format!("found '{text}', expected: ',', ')' or identifier")),
        }
    }

    fn identifiers(&mut self) -> Result<Vec<String>, String> {
        let mut values = Vec::new();

        loop {
            match self.take_value() {
                (SelectorToken::Identifier, text) => {
                    values.push(text);

                    match self.value_token() {
                        (SelectorToken::Comma, _) => {}
                        (SelectorToken::Close, _) => return Ok(values),
                        (_, text) => return Err(format!("found '{text}', expected: ',' or ')'")),
                    }
                }
                (SelectorToken::Comma, _) => {
                    if values.is_empty() {
                        values.push(String::new());
                    }

                    match self.value_token().0 {
                        SelectorToken::Close => {
                            values.push(String::new());
                            return Ok(values);
                        }
                        SelectorToken::Comma => values.push(String::new()),
                        _ => {}
                    }
                }
                (_, text) => return Err(format!("found '{text}', expected: ',', or identifier")),
            }
        }
    }

    /// Returns the next token. `in` and `notin` are identifiers here.
    fn value_token(&self) -> (SelectorToken, &str) {
        let (token, text) = &self.tokens[self.at.min(self.tokens.len() - 1)];
        (as_value(*token), text)
    }

    fn take_value(&mut self) -> (SelectorToken, String) {
        let (token, text) = self.take();
        (as_value(token), text)
    }

    fn take(&mut self) -> (SelectorToken, String) {
        let token = self.tokens[self.at.min(self.tokens.len() - 1)].clone();
        self.at += 1;
        token
    }
}

fn as_value(token: SelectorToken) -> SelectorToken {
    if matches!(token, SelectorToken::In | SelectorToken::NotIn) {
        SelectorToken::Identifier
    } else {
        token
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    /// Checks which of five sets of labels a selector matches, or its error.
    fn check(selector: &str, expected: &str) {
        let objects = [
            ("s1", json!({"app": "x", "tier": "1", "n": "5"})),
            ("s2", json!({"app": "x", "tier": "2", "example.com/k": "v"})),
            ("s3", json!({"app": "y", "empty": ""})),
            ("s4", json!({"team": "a"})),
            ("s5", json!({"app": "z", "tier": "2", "n": "10"})),
        ];

        let got = match ParsedLabelSelector::parse(selector) {
            Err(error) => error.to_string(),
            Ok(selector) => objects
                .iter()
                .filter(|(_, labels)| selector.matches_object(&json!({"metadata": {"labels": labels}})))
                .map(|(name, _)| *name)
                .collect::<Vec<_>>()
                .join(" "),
        };

        assert_eq!(got, expected, "{selector}");
    }

    #[test]
    fn selectors_match_as_in_upstream() {
        check("app=x", "s1 s2");
        check("app==x", "s1 s2");
        check("app!=x", "s3 s4 s5");
        check("app in (x,y)", "s1 s2 s3");
        check("app notin (x,y)", "s4 s5");
        check("app", "s1 s2 s3 s5");
        check("!app", "s4");
        check("app=x,tier=2", "s2");
        check("app in (x,z),tier,tier!=1", "s2 s5");
        check("n>6", "s5");
        check("n<6", "s1");
        check("empty=", "s3");
        check("empty", "s3");
        check("app in (,x)", "s1 s2");
        check(" app  =  x ", "s1 s2");
        check("example.com/k=v", "s2");
        check("app=x,app=y", "");
        check("in=x", "");
        check("", "s1 s2 s3 s4 s5");
    }

    #[test]
    fn malformed_selectors_are_refused_with_the_message_of_upstream() {
        check(
            "n gt 6",
            "unable to parse requirement: found 'gt', expected: in, notin, =, ==, !=, gt, lt",
        );

        check("app=x,", "found '', expected: identifier after ','");
        check(",app=x", "found ',', expected: !, identifier, or 'end of string'");

        check(
            "app x",
            "unable to parse requirement: found 'x', expected: in, notin, =, ==, !=, gt, lt",
        );

        check("app=x y", "found 'y', expected: ',' or 'end of string'");

        check(
            "app=x;tier=1",
            "unable to parse requirement: values[0][app]: Invalid value: \"x;tier\": a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')",
        );

        check(
            "a/b/c=x",
            "unable to parse requirement: <nil>: Invalid value: \"a/b/c\": a valid label key must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]') with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')",
        );

        check(
            "App.Example/K=v",
            "unable to parse requirement: <nil>: Invalid value: \"App.Example/K\": prefix part a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')",
        );

        check("=x", "found '=', expected: !, identifier, or 'end of string'");
        let long = "x".repeat(64);

        check(
            &format!("k={long}"),
            &format!(
                "unable to parse requirement: values[0][k]: Invalid value: \"{long}\": must be no more than 63 bytes"
            ),
        );

        check("app notin", "unable to parse requirement: found '' expected: '('");
        check("app in x", "unable to parse requirement: found 'x' expected: '('");
        check("(app)", "found '(', expected: !, identifier, or 'end of string'");
        check("!app=x", "found '=', expected: ',' or 'end of string'");

        check(
            "app in (a",
            "unable to parse requirement: found '', expected: ',' or ')'",
        );

        check(
            "-a",
            "unable to parse requirement: <nil>: Invalid value: \"-a\": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')",
        );

        check(
            "a>b",
            "unable to parse requirement: values[0]: Invalid value: \"b\": for 'Gt', 'Lt' operators, the value must be an integer",
        );
    }

    #[test]
    fn label_selector_objects_are_supported() {
        let object = json!({"metadata": {"labels": {"app": "x", "tier": "2"}}});

        let check = |selector: Tree, expected: &str| {
            let got = ParsedLabelSelector::from_tree((!selector.is_null()).then_some(&selector));

            let got = got.map_or_else(
                |error| error.to_string(),
                |selector| selector.matches_object(&object).to_string(),
            );

            assert_eq!(got, expected, "{selector}");
        };

        check(json!(null), "false");
        check(json!({}), "true");
        check(json!({"matchLabels": {"app": "x"}}), "true");

        check(
            json!({"matchLabels": {"app": "x"}, "matchExpressions": [{"key": "tier", "operator": "NotIn", "values": ["2"]}]}),
            "false",
        );

        check(
            json!({"matchExpressions": [{"key": "tier", "operator": "Exists"}]}),
            "true",
        );

        check(
            json!({"matchExpressions": [{"key": "tier", "operator": "Is"}]}),
            "\"Is\" is not a valid label selector operator",
        );

        check(
            json!({"matchExpressions": [{"key": "tier", "operator": "In"}]}),
            "values: Invalid value: []: for 'in', 'notin' operators, values set can't be empty",
        );
    }

    #[test]
    fn a_selector_is_printed_in_the_order_of_its_keys() {
        let text =
            ParsedLabelSelector::parse("tier, app in (b,a), !x,n>3").map(|selector| selector.to_string());

        assert_eq!(text.as_deref(), Ok("app in (a,b),n>3,tier,!x"));
    }

    #[test]
    fn an_error_does_not_repeat_a_long_key_for_each_value() {
        let error = LabelRequirement::new("k".repeat(100_000), LabelOperator::In, vec!["-".to_owned(); 1000])
            .unwrap_err();

        assert!(error.0.len() < 300_000, "{}", error.0.len());
    }
}
