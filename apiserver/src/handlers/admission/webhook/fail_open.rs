//! Writes that are accepted although a webhook does not answer.

use super::hook::Hook;
use crate::handlers::admission::self_repair;
use crate::state::reviewers::Write;
use kinds::tree;
use schema::Tree;

/// Whether a write is accepted although the webhook does not answer, whatever its failure policy: the state of nodes, pods
/// and endpoints, without which no webhook can be reached again, and the pods of the webhook with their workload.
pub(super) fn is_accepted_without(hook: &Hook, write: &Write<'_>, object: &Tree, old: Option<&Tree>) -> bool {
    let target = &write.target;
    if self_repair::reports_state(target) {
        return true;
    }
    let Some((namespace, name)) = hook.client.service() else { return false };
    if target.namespace != namespace {
        return false;
    }
    let view = target.cluster.store.view();
    let service = target.cluster.objects(&view).core("services", namespace, name);
    let selector = service.map(|service| owned_pairs(&service, "spec.selector")).unwrap_or_default();
    let runs_it = |object: &Tree| {
        ["metadata.labels", "spec.template.metadata.labels"].iter().any(|place| {
            let labels = tree::entries_at(object, place);
            selector.iter().all(|(key, value)| labels.contains(&(key.as_str(), value.as_str())))
        })
    };
    !selector.is_empty() && (runs_it(object) || old.is_some_and(runs_it))
}

fn owned_pairs(object: &Tree, place: &str) -> Vec<(String, String)> {
    let pairs = tree::entries_at(object, place).into_iter();
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}
