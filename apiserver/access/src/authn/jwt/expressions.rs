//! The attributes of a user that expressions calculate, and the rules that claims and users must meet. The errors are
//! upstream's, without the prefix `oidc: `.

use json_tree::json;

use crate::Tree;
use crate::authn::configuration::{ClaimMappings, JwtConfiguration};
use crate::expression::{CompiledExpressions, ExpressionKind};
use crate::user::UserInfo;

/// Completes a user, and fails unless all rules hold.
pub(super) fn apply(
    configuration: &JwtConfiguration,
    programs: &CompiledExpressions,
    mut claims: Tree,
    mut user: UserInfo,
) -> Result<UserInfo, String> {
    to_doubles(&mut claims);
    map(&configuration.claim_mappings, programs, &claims, &mut user)?;

    for rule in configuration
        .claim_validation_rules
        .iter()
        .filter(|rule| !rule.expression.is_empty())
    {
        holds(
            programs.evaluate(ExpressionKind::ClaimRule, &rule.expression, &claims),
            &rule.expression,
            &rule.message,
        )
        .map_err(|why| format!("error evaluating claim validation expression: {why}"))?;
    }

    let shown = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});

    for rule in &configuration.user_validation_rules {
        holds(
            programs.evaluate(ExpressionKind::UserRule, &rule.expression, &shown),
            &rule.expression,
            &rule.message,
        )
        .map_err(|why| format!("error evaluating user info validation rule: {why}"))?;
    }

    Ok(user)
}

fn map(
    mappings: &ClaimMappings,
    programs: &CompiledExpressions,
    claims: &Tree,
    user: &mut UserInfo,
) -> Result<(), String> {
    let evaluate = |source: &str| programs.evaluate(ExpressionKind::ClaimMapping, source, claims);
    let failed = |what: &str, why: String| format!("error evaluating {what} claim expression: {why}");

    let text = |what: &str, source: &str| match evaluate(source).map_err(|why| failed(what, why))? {
        Tree::String(text) => Ok(text),
        _ => Err(failed(
            what,
            format!("{what} claim expression must return a string"),
        )),
    };

    if !mappings.username.expression.is_empty() {
        user.name = text("username", &mappings.username.expression)?;

        if user.name.is_empty() {
            return Err("empty username via CEL expression is not allowed".to_owned());
        }
    }

    if !mappings.groups.expression.is_empty() {
        user.groups = evaluate(&mappings.groups.expression)
            .and_then(texts)
            .map_err(|why| failed("group", why))?;
    }

    if !mappings.uid.expression.is_empty() {
        user.uid = text("uid", &mappings.uid.expression)?;
    }

    for extra in &mappings.extra {
        let values = evaluate(&extra.value_expression)
            .and_then(texts)
            .map_err(|why| failed("extra", why))?;

        if !values.is_empty() {
            user.extra.insert(extra.key.clone(), values);
        }
    }

    Ok(())
}

fn holds(result: Result<Tree, String>, source: &str, message: &str) -> Result<(), String> {
    match result? {
        Tree::Bool(true) => Ok(()),
        Tree::Bool(false) => Err(format!("validation expression '{source}' failed: {message}")),
        _ => Err("validation expression must return a boolean".to_owned()),
    }
}

/// The texts of a result, without the empty ones.
fn texts(result: Tree) -> Result<Vec<String>, String> {
    let items = match result {
        Tree::Null => Vec::new(),
        Tree::Array(items) => items,
        one => vec![one],
    };

    let texts = items
        .iter()
        .filter(|item| **item != "")
        .map(|item| item.as_str().map(str::to_owned));

    texts
        .collect::<Option<_>>()
        .ok_or_else(|| "expression must return a string or a list of strings".to_owned())
}

/// Upstream reads all numbers of a token as doubles, and expressions are written for that.
fn to_doubles(tree: &mut Tree) {
    match tree {
        Tree::Number(number) => *tree = json!(number.as_f64()),
        Tree::Array(items) => items.iter_mut().for_each(to_doubles),
        Tree::Object(fields) => fields.values_mut().for_each(to_doubles),
        _ => {}
    }
}
