//! The proxy through which this process reaches token issuers and webhooks. It is set apart from the environment, because a
//! server that was upgraded may not follow `HTTPS_PROXY` for them yet. [`dialer::proxy`] knows the exceptions.

mod route;

use arc_swap::ArcSwapOption;
use dialer::proxy::is_direct;

pub use route::{EgressProxy, EgressRoute};
pub(super) use route::{EgressStream, dial};

pub(crate) static OF_SERVER: ArcSwapOption<EgressProxy> = ArcSwapOption::const_empty();

/// The proxy for a host, if it needs one.
fn for_host(host: &str, port: u16) -> Option<EgressProxy> {
    OF_SERVER
        .load()
        .as_deref()
        .filter(|_| !is_direct(host, port))
        .cloned()
}
