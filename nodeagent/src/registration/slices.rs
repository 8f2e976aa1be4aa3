//! Deletes the ResourceSlices of this node whose driver has been absent for some time, so that the scheduler sends no more
//! pods for its devices. A driver publishes them again when it returns.
//!
//! A driver is absent if it is not registered, or if nothing listens on its socket. A slow driver is never absent.
//!
//! Upstream: `pkg/kubelet/cm/dra/plugin`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use ::controller_runtime::failure::is_not_found;
use ::controller_runtime::{DeleteOptions, ResourceType};
use api_objects::tree::str_at;
use json_tree::Value;
use k8s_openapi::api::resource::v1::ResourceSlice;
use tasks::retry::{self, Retryable as _};
use tokio::net::UnixStream;
use tokio::time::Instant;

use crate::context::AgentContext;
use crate::plugins::registry::{CLAIMS, RegisteredPlugin};
use crate::request::{SHORT, within};

/// Time that a driver has to return, as upstream. Unlike there, it also applies at the start of the agent.
const ABSENCE_MAX: Duration = Duration::from_secs(30);
const CHECK_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DriverState {
    Present,
    AbsentSince(Instant),
    /// Its slices are deleted.
    Withdrawn,
}

/// The drivers that are registered or may have slices, by name.
#[derive(Debug, Default)]
struct KnownDrivers(BTreeMap<String, DriverState>);

impl KnownDrivers {
    /// Takes whether each registered driver listens, and returns the drivers whose slices have to be deleted.
    fn on_check(&mut self, registered: &BTreeMap<String, bool>, now: Instant) -> Vec<String> {
        self.0
            .retain(|name, state| *state != DriverState::Withdrawn || registered.contains_key(name));

        for name in registered.keys() {
            self.0.entry(name.clone()).or_insert(DriverState::Present);
        }

        let mut due = Vec::new();

        for (name, state) in &mut self.0 {
            match (*state, registered.get(name) == Some(&true)) {
                (_, true) => *state = DriverState::Present,
                (DriverState::Present, false) => *state = DriverState::AbsentSince(now),
                (DriverState::AbsentSince(since), false) if now >= since + ABSENCE_MAX => {
                    due.push(name.clone())
                }
                (DriverState::AbsentSince(_) | DriverState::Withdrawn, false) => {}
            }
        }

        due
    }
}

/// Runs until it is dropped.
pub async fn run(context: &AgentContext) {
    let mut plugins = context.plugins.0.subscribe();
    let published = published_drivers(context).await.into_iter();
    let mut drivers = KnownDrivers(published.map(|name| (name, DriverState::Present)).collect());

    loop {
        for name in drivers.on_check(&registered(context).await, Instant::now()) {
            match withdraw(context, &name).await {
                Ok(()) => {
                    drivers.0.insert(name, DriverState::Withdrawn);
                }
                Err(error) => {
                    tracing::warn!(name, %error, "failed to delete the slices of an absent driver, retrying")
                }
            }
        }

        // A node without such drivers has nothing to check. The sender lives as long as `context`.
        if drivers.0.is_empty() {
            let _ = plugins.changed().await;
        } else {
            let _ = tokio::time::timeout(CHECK_EVERY, plugins.changed()).await;
        }
    }
}

/// The drivers that have slices for this node.
async fn published_drivers(context: &AgentContext) -> BTreeSet<String> {
    let slices = (|| slices(context))
        .retry(retry::every(ABSENCE_MAX))
        .when(|error| !is_not_found(error))
        .notify(|error, _| tracing::debug!(%error, "failed to list the slices of the node, retrying"))
        .await
        .unwrap_or_default();

    slices.iter().map(|slice| driver(slice).to_owned()).collect()
}

/// Whether each registered driver listens. While a driver is upgraded, it has two sockets, and one is enough.
async fn registered(context: &AgentContext) -> BTreeMap<String, bool> {
    let plugins: Vec<RegisteredPlugin> = context.plugins.0.borrow().clone();
    let mut drivers = BTreeMap::new();

    for plugin in plugins.iter().filter(|plugin| plugin.identity.kind == CLAIMS) {
        let listens = listens(plugin.endpoint()).await;
        *drivers.entry(plugin.identity.name.clone()).or_default() |= listens;
    }

    drivers
}

/// Other errors, such as a full queue or a lack of file descriptors, do not show that the driver has ended.
async fn listens(socket: &Path) -> bool {
    let failure = UnixStream::connect(socket).await.err().map(|error| error.kind());
    !matches!(failure, Some(ErrorKind::ConnectionRefused | ErrorKind::NotFound))
}

async fn withdraw(context: &AgentContext, name: &str) -> Result<(), kube::Error> {
    let client = context.objects.client();
    let kind = ResourceType::of::<ResourceSlice>();

    for slice in slices(context)
        .await?
        .iter()
        .filter(|slice| driver(slice) == name)
    {
        // The driver may have returned during the last request.
        if registered(context).await.get(name) == Some(&true) {
            break;
        }

        let slice = str_at(slice, "metadata.name");
        tracing::info!(driver = name, slice, "deleting the slice of an absent driver");

        if let Err(error) = within(SHORT, client.delete(&kind, "", slice, &DeleteOptions::default())).await
            && !is_not_found(&error)
        {
            return Err(error);
        }
    }

    Ok(())
}

async fn slices(context: &AgentContext) -> Result<Vec<Value>, kube::Error> {
    let client = context.objects.client();
    let kind = ResourceType::of::<ResourceSlice>();
    let own = format!("spec.nodeName={}", context.options.node_name);
    let list = within(SHORT, client.list::<Value>(&kind, "", &[("fieldSelector", &own)])).await?;

    Ok(list.items)
}

fn driver(slice: &Value) -> &str {
    str_at(slice, "spec.driver")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_loses_its_slices_only_after_an_absence_without_a_break() {
        let start = Instant::now();
        let mut drivers = KnownDrivers::default();

        for (second, state, is_due) in [
            (0, "listens", false),
            (10, "is silent", false),
            (39, "is not registered", false),
            (40, "listens", false),
            (50, "is not registered", false),
            (79, "is silent", false),
            (80, "is silent", true),
            (85, "is not registered", true),
            (90, "listens", false),
        ] {
            let mut registered = BTreeMap::new();

            if state != "is not registered" {
                registered.insert("x.io".to_owned(), state == "listens");
            }

            let due = drivers.on_check(&registered, start + Duration::from_secs(second));
            assert_eq!(due == ["x.io"], is_due, "{second}");
        }
    }
}
