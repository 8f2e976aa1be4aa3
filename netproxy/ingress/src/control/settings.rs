//! The settings of the cluster that plans read. The API server has checked their values.

use controller_runtime::ObjectKey;

use super::context::{PlanContext, PlanInputKind, SETTINGS};
use crate::config::{ListenerSettings, SourceRanges};

fn value(context: &PlanContext<'_>, name: &str) -> String {
    let settings = context.get(PlanInputKind::Settings, &ObjectKey::new("kube-system", SETTINGS));

    settings
        .and_then(|settings| Some(settings.data.get(name)?.trim().to_owned()))
        .unwrap_or_default()
}

/// The proxy connects from the network of a node, which the author of an Ingress may otherwise be unable to reach.
pub fn check_external_names(context: &PlanContext<'_>) -> Result<(), &'static str> {
    match value(context, "ingress-external-names").as_str() {
        "true" => Ok(()),
        _ => Err("which needs `kontiki config set ingress-external-names=true`"),
    }
}

pub fn of_listeners(context: &PlanContext<'_>) -> ListenerSettings {
    let ranges = |name| SourceRanges::parse(&value(context, name)).unwrap_or_default();

    ListenerSettings {
        trusted_proxies: ranges("ingress-trusted-proxies"),
        proxy_protocol: ranges("ingress-proxy-protocol"),
        has_fallback_certificate: false,
    }
}
