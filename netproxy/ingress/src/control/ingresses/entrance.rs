//! The entrance that all Ingresses share.

use super::class::is_ours;
use crate::config::{CompiledConfig, INGRESS, ListenerConfig, ListenerSettings};
use crate::control::context::{PlanContext, PlanInputKind};
use crate::control::plan::ConfigPlan;
use crate::control::settings;

/// The ports 80 and 443 are taken only while an Ingress needs them.
pub fn entrance(context: &PlanContext<'_>) -> ConfigPlan {
    if !context.any(PlanInputKind::Ingress, |ingress| is_ours(context, ingress)) {
        return ConfigPlan::default();
    }

    let settings = ListenerSettings {
        has_fallback_certificate: true,
        ..settings::of_listeners(context)
    };

    let config = CompiledConfig {
        listeners: listeners().into(),
        settings,
        ..CompiledConfig::default()
    };

    ConfigPlan {
        config: Some(config),
        ports: listeners().map(|listener| listener.address.1).into(),
        ..ConfigPlan::default()
    }
}

fn listeners() -> [ListenerConfig; 2] {
    [(80, false), (443, true)].map(|(port, is_tls)| ListenerConfig {
        address: (INGRESS.to_owned(), port),
        is_tls,
        ..ListenerConfig::default()
    })
}

/// The listeners at which the rules for a host apply.
pub fn places_of(host: &str) -> [(ListenerConfig, String); 2] {
    listeners().map(|listener| (listener, host.to_owned()))
}
