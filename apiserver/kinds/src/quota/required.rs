//! Resources and scopes that may be used only in a namespace that has a quota for them.

use json_tree::Value;

use super::{QuotaRequest, hard, increase, scope};
use crate::tree::{str_at, strings_at};

/// What needs a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaRequirement {
    /// The API group of the objects.
    pub group: String,
    /// Their plural name.
    pub plural: String,
    /// A resource of these objects needs a quota if its name contains one of these texts.
    pub parts: Vec<String>,
    /// An object in one of these scopes needs a quota with a scope of the same name that includes it.
    pub scopes: Vec<Value>,
}

/// The quota that a write lacks, with the text of the response.
#[derive(Debug, PartialEq, Eq)]
pub enum MissingQuota {
    /// No quota limits a resource that the object uses.
    Resources(String),
    /// No quota has a scope that the object is in.
    Scopes(String),
}

/// Refuses a write that adds usage without a required quota. `quotas` returns those of the namespace, and is called only if a
/// requirement applies.
pub fn check_required(
    required: &[QuotaRequirement],
    write: &QuotaRequest<'_>,
    quotas: impl FnOnce() -> Vec<Value>,
) -> Result<(), MissingQuota> {
    let is_in = |one: &Value| scope::includes(one, write.group, write.plural, write.object);

    let mut scopes: Vec<&Value> = required
        .iter()
        .flat_map(|one| &one.scopes)
        .filter(|one| is_in(one))
        .collect();

    let own = required
        .iter()
        .filter(|one| one.group == write.group && one.plural == write.plural);

    let parts: Vec<&String> = own.flat_map(|one| &one.parts).collect();

    if !write.counts() || (scopes.is_empty() && parts.is_empty()) {
        return Ok(());
    }

    let usage = write.usage(write.object);
    let quotas = quotas();

    let applying: Vec<&Value> = quotas
        .iter()
        .filter(|quota| write.falls_under(quota, write.object))
        .collect();

    let enters = |old: &Value| applying.iter().any(|quota| !write.falls_under(quota, old));
    let before = write.old.filter(|old| !enters(old)).map(|old| write.usage(old));

    if increase(&usage, before).is_empty() {
        return Ok(());
    }

    let used = usage
        .iter()
        .filter(|(_, amount)| amount.sign() > 0)
        .map(|(name, _)| name.as_str());

    let names: Vec<&str> = used
        .filter(|name| parts.iter().any(|part| name.contains(part.as_str())))
        .filter(|name| !applying.iter().any(|quota| hard(quota).contains_key(*name)))
        .collect();

    if !names.is_empty() {
        return Err(MissingQuota::Resources(format!(
            "insufficient quota to consume: {}",
            names.join(",")
        )));
    }

    let covered: Vec<Value> = quotas.iter().flat_map(scope::of).filter(is_in).collect();
    scopes.retain(|one| !covered.iter().any(|own| own["scopeName"] == one["scopeName"]));

    if scopes.is_empty() {
        return Ok(());
    }

    let print = |one: &Value| {
        let values = strings_at(one, "values").join(" ");

        format!(
            "{{{} {} [{values}]}}",
            str_at(one, "scopeName"),
            str_at(one, "operator")
        )
    };

    let printed: Vec<String> = scopes.into_iter().map(print).collect();

    Err(MissingQuota::Scopes(format!(
        "insufficient quota to match these scopes: [{}]",
        printed.join(" ")
    )))
}
