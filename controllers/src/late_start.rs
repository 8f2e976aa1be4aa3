//! Decides when the garbage collector starts: after the pods are listed. New pods wait for that list, and the collector's lists of
//! all resources would slow it down.
//!
//! The controllers of namespaces and quotas learn of deletions from the collector. They start with it, or they would miss some.

use std::time::Duration;

use controller_runtime::Cache;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::views::Pod;

/// Time after which they start even if the pods cannot be listed.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Ends when these controllers may start.
pub(crate) fn after(pods: &Cache<Pod>) -> BoxFuture<'static, ()> {
    tokio::time::timeout(WAIT_MAX, pods.synced()).map(drop).boxed()
}
