//! Plans ListenerSets. The configuration of the Gateway has their listeners. Their own has their certificates, which therefore
//! count against their own namespace.

use std::sync::Arc;

use json_tree::{Value, json};

use super::attach::ListenerOwner;
use super::budget::ConfigBudget;
use super::context::{CachedObject, PlanContext};
use super::listeners::{self, CheckedListener};
use super::plan::{ConfigPlan, PlanProblem, condition, stated};
use super::{gateways, shared_hosts};
use crate::config::CompiledConfig;

pub fn listener_set(context: &PlanContext<'_>, set: &Arc<CachedObject>) -> ConfigPlan {
    let Some(owner) = ListenerOwner::of_set(context, set) else {
        return ConfigPlan::default();
    };

    if !owner.is_allowed(context) {
        let why = "allowedListeners of the Gateway exclude the namespace of this ListenerSet";

        return ConfigPlan {
            status: refused(context, set, &("NotAllowed", why.to_owned()), &[]),
            ..ConfigPlan::default()
        };
    }

    let mut listeners = CheckedListener::all(context, &owner);
    let mut config = CompiledConfig::of(set);
    config.shared_hosts = shared_hosts::claim_listeners(context, &owner);

    let mut budget = ConfigBudget::default();
    let _ = budget.take(&config);
    let mut refusal = None;

    if gateways::check_gateway(&owner.gateway).is_err() {
        let why = "the Gateway is not accepted";
        listeners
            .iter_mut()
            .for_each(|listener| listener.close(("Invalid", why.to_owned())));
        refusal = Some(("ParentNotAccepted", why.to_owned()));
    }

    let config = gateways::with_certificates(context, config, budget, &mut listeners);
    let served = listeners.iter().filter(|listener| listener.is_served()).count();
    let statuses = listeners::statuses(context, &owner, &listeners);

    if served == 0 {
        refusal.get_or_insert((
            "ListenersNotValid",
            "see the conditions of the listeners".to_owned(),
        ));
    }

    let status = match refusal {
        Some(refusal) => refused(context, set, &refusal, &statuses),
        None => {
            let own = (&***set, &set.status);
            let reason = if served < listeners.len() {
                "ListenersNotValid"
            } else {
                "Accepted"
            };

            let conditions = [
                stated(context, own, "Accepted", (true, reason, "")),
                condition(context, own, "Programmed", None),
            ];

            json!({"listeners": statuses, "conditions": conditions})
        }
    };

    ConfigPlan {
        warnings: shared_hosts::warnings(
            context,
            &config,
            &[owner.gateway.metadata.namespace.clone()].into(),
        ),
        config: Some(config),
        status,
        ..ConfigPlan::default()
    }
}

fn refused(context: &PlanContext<'_>, set: &CachedObject, why: &PlanProblem, listeners: &[Value]) -> Value {
    let conditions =
        ["Accepted", "Programmed"].map(|kind| condition(context, (set, &set.status), kind, Some(why)));
    json!({"listeners": listeners.to_vec(), "conditions": conditions})
}
