//! Computes the rules of ClusterRoles with an `aggregationRule` from the roles that it selects.
//!
//! The rules are in the order of the selectors and, for each selector, in the order of the role names.
//! Duplicates are left out. The controller changes nothing except the rules of these roles.
//!
//! Upstream: `pkg/controller/clusterroleaggregation`.

use std::sync::Arc;

use controller_runtime::{
    Action, Cache, Client, LabelSelector, ObjectKey, ObjectMetadata, ObjectPath, ObjectView, Reconcile,
    WatchSource, WorkQueue,
};
use json_tree::{Value, json};
use serde::Deserialize;

use crate::{ControllerContext, resources};

/// The name of the controller, which is also the field manager of the rules.
const NAME: &str = "clusterrole-aggregation-controller";

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClusterRole {
    metadata: ObjectMetadata,
    /// Null if there are no rules.
    rules: Option<Vec<Value>>,
    aggregation_rule: Option<AggregationRule>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AggregationRule {
    cluster_role_selectors: Vec<LabelSelector>,
}

impl ObjectView for ClusterRole {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

impl ClusterRole {
    fn rules(&self) -> &[Value] {
        self.rules.as_deref().unwrap_or_default()
    }
}

/// The roles whose rules must be changed, with the new rules. `roles` are sorted by name.
fn plan(roles: &[Arc<ClusterRole>]) -> Vec<(String, Vec<Value>)> {
    let aggregating = roles
        .iter()
        .filter_map(|role| Some((role, role.aggregation_rule.as_ref()?)));

    let wanted = aggregating.map(|(role, rule)| (role, aggregated(role, rule, roles)));
    let changed = wanted.filter(|(role, rules)| role.rules() != rules.as_slice());

    changed
        .map(|(role, rules)| (role.metadata.name.clone(), rules))
        .collect()
}

fn aggregated(role: &ClusterRole, rule: &AggregationRule, roles: &[Arc<ClusterRole>]) -> Vec<Value> {
    let mut rules: Vec<Value> = Vec::new();

    for selector in &rule.cluster_role_selectors {
        let others = roles
            .iter()
            .filter(|other| other.metadata.name != role.metadata.name);

        for other in others.filter(|other| selector.matches(&other.metadata.labels)) {
            for rule in other.rules() {
                if !rules.contains(rule) {
                    rules.push(rule.clone());
                }
            }
        }
    }

    rules
}

/// The fields to apply. The rules are missing if there are none, so that the controller does not own the
/// field.
fn applied(name: &str, rules: Vec<Value>) -> Value {
    let mut role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRole",
        "metadata": { "name": name },
    });

    if !rules.is_empty() {
        role["rules"] = rules.into();
    }

    role
}

struct RoleAggregationController {
    client: Client,
    roles: Cache<ClusterRole>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>) {
    // Each of the few roles may aggregate any other, so one key stands for all of them.
    let queue = WorkQueue::new();
    let roles = Cache::<ClusterRole>::new();
    let changed = queue.clone();
    roles.on_change(move |_| changed.add(ObjectKey::default()));
    context.follow(&roles, WatchSource::all(&resources::CLUSTER_ROLES));

    let controller = Arc::new(RoleAggregationController {
        client: context.client(NAME),
        roles: roles.clone(),
    });

    context.work(controller, queue, 1, vec![roles.synced()]);
}

impl Reconcile for RoleAggregationController {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn reconcile(&self, _: &ObjectKey) -> Result<Action, kube::Error> {
        let mut outcome = Ok(Action::AwaitChange);

        for (name, rules) in plan(&self.roles.all()) {
            let role = applied(&name, rules);

            // A failure for one role does not prevent the update of the others.
            if let Err(error) = self
                .client
                .apply(&resources::CLUSTER_ROLES, ObjectPath::cluster(&name), NAME, &role)
                .await
            {
                outcome = Err(error);
            }
        }

        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(name: &str, labels: &Value, rules: &[&str], selectors: Option<Value>) -> Arc<ClusterRole> {
        let rules: Vec<Value> = rules.iter().map(|verb| json!({ "verbs": [verb] })).collect();
        let mut tree = json!({ "metadata": { "name": name, "labels": labels }, "rules": rules });

        if rules.is_empty() {
            tree["rules"] = Value::Null;
        }

        if let Some(selectors) = selectors {
            tree["aggregationRule"] = json!({ "clusterRoleSelectors": selectors });
        }

        Arc::new(json_tree::from_value(tree).expect("a role"))
    }

    /// The plan as one line `NAME: VERB VERB` for each changed role.
    fn check(roles: &[Arc<ClusterRole>], expected: &str) {
        let line = |(name, rules): (String, Vec<Value>)| {
            let verbs: Vec<&str> = rules
                .iter()
                .filter_map(|rule| rule["verbs"][0].as_str())
                .collect();

            format!("{name}: {}", verbs.join(" ")).trim_end().to_owned()
        };

        assert_eq!(
            plan(roles).into_iter().map(line).collect::<Vec<_>>().join("\n"),
            expected
        );
    }

    #[test]
    fn rules_are_ordered_by_selector_and_then_by_role() {
        let x = json!({ "x": "1" });
        let y = json!({ "y": "1" });
        let selectors = || Some(json!([{ "matchLabels": y }, { "matchLabels": x }]));

        let parts = [
            role("a", &x, &["get", "list"], None),
            role("b", &y, &["watch", "get"], None),
            role("c", &y, &["list"], None),
        ];

        let with = |all: Arc<ClusterRole>| [&parts[..], &[all]].concat();

        check(
            &with(role("z", &json!({}), &[], selectors())),
            "z: watch get list",
        );

        check(
            &with(role("z", &json!({}), &["watch", "get", "list"], selectors())),
            "",
        );

        check(
            &with(role("z", &json!({}), &["get", "list", "watch"], selectors())),
            "z: watch get list",
        );

        // A role does not aggregate its own rules.
        check(
            &with(role("z", &x, &["delete"], selectors())),
            "z: watch get list",
        );
    }

    #[test]
    fn a_role_that_selects_nothing_has_no_rules() {
        check(
            &[
                role("a", &json!({}), &["get"], None),
                role("z", &json!({}), &["get"], Some(json!([]))),
            ],
            "z:",
        );

        check(
            &[role(
                "z",
                &json!({}),
                &[],
                Some(json!([{ "matchLabels": { "x": "1" } }])),
            )],
            "",
        );

        assert!(applied("z", Vec::new()).get("rules").is_none());
    }
}
