//! The proxy through which this process reaches token issuers and webhooks. It is set apart from the environment, because a
//! server that was upgraded may not follow `HTTPS_PROXY` for them yet. [`dialer::proxy`] knows the exceptions.

mod route;

use arc_swap::ArcSwapOption;
use dialer::proxy::is_direct;

pub use route::{Proxy, Route};
pub(super) use route::{Stream, dial};

pub(crate) static OF_SERVER: ArcSwapOption<Proxy> = ArcSwapOption::const_empty();

/// The proxy for a host, if it needs one.
fn for_host(host: &str, port: u16) -> Option<Proxy> {
    OF_SERVER.load().as_deref().filter(|_| !is_direct(host, port)).cloned()
}
