//! Whether an Ingress is served at a host: the host belongs to one namespace, which can admit others.

use netproxy::views::UntypedObject;

use super::class::is_ours;
use crate::control::context::{PlanContext, PlanInputKind};
use crate::control::{plan, traits};

/// What an Ingress is to a host that it names.
#[derive(Debug, PartialEq, Eq)]
pub enum HostStanding<'a> {
    /// Its namespace has the host. The other one names it too, and is refused.
    Owner {
        refused: Option<&'a str>,
    },
    /// The owner has admitted its namespace.
    Guest,
    Refused {
        owner: &'a str,
    },
}

pub fn standing<'a>(context: &'a PlanContext<'_>, ingress: &UntypedObject, host: &str) -> HostStanding<'a> {
    let namespace = &ingress.metadata.namespace;

    let Some(rival) = context.rival(host, namespace) else {
        return HostStanding::Owner { refused: None };
    };

    let name = plan::name_of(PlanInputKind::Ingress, &ingress.metadata.key());
    let other = rival.by.namespace.as_str();

    if !context.claims.yields(&name, host, rival) {
        let is_refused = !admits(context, (namespace, other), host);

        HostStanding::Owner {
            refused: is_refused.then_some(other),
        }
    } else if admits(context, (other, namespace), host) {
        HostStanding::Guest
    } else {
        HostStanding::Refused { owner: other }
    }
}

/// Whether an Ingress of the owner admits another namespace to a host, or to a wildcard or a name that overlaps it.
pub fn admits(context: &PlanContext<'_>, (owner, guest): (&str, &str), host: &str) -> bool {
    let sharing = context.group(PlanInputKind::Ingress, &traits::sharing_group(owner));

    sharing
        .iter()
        .any(|ingress| ingress.traits().admits(guest, host) && is_ours(context, ingress))
}

/// How messages name a host.
pub fn shown(host: &str) -> &str {
    if host.is_empty() {
        "* (rules and certificates without a host)"
    } else {
        host
    }
}
