//! The DeviceTaintRules of the scheduler. They need a feature gate, which can be enabled at any time, and the scheduler may not
//! watch the APIServices that show it. So it asks discovery: at its start, and then only if the cluster has devices.

use std::fmt;
use std::time::Duration;

use api_objects::tree::list_at;
use controller_runtime::{Cache, Client, WatchSource, failure};
use json_tree::Value;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::resources::TAINT_RULES;
use crate::views::taint_rule::{self, DeviceId, DeviceTaintRule};

const DISCOVERY_EVERY: Duration = Duration::from_secs(5);
/// A first list that takes longer has probably failed.
const LIST_MAX: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct DeviceTaintRules {
    pub(crate) cache: Cache<DeviceTaintRule>,
    /// While there may be rules that have not been listed, no device is allocated.
    pub(crate) are_unknown: bool,
}

impl fmt::Debug for DeviceTaintRules {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} rules", self.cache.count())
    }
}

impl DeviceTaintRules {
    pub(super) fn allow(&self, device: DeviceId<'_>, is_tolerated: impl Fn(&Value) -> bool) -> bool {
        !self.are_unknown
            && taint_rule::of_device(&self.cache, device)
                .iter()
                .all(|rule| is_tolerated(&rule.tree["spec"]["taint"]))
    }
}

/// Fills the cache once the rules are served. It tells `set_known` whether the cache has all of them.
pub(crate) async fn follow(
    cache: Cache<DeviceTaintRule>,
    client: Client,
    has_devices: &Notify,
    set_known: impl Fn(bool),
) {
    loop {
        match is_served(&client).await {
            Some(true) => break,
            Some(false) => set_known(true),
            None => {}
        }

        has_devices.notified().await;
        has_devices.notify_one();
        tokio::time::sleep(DISCOVERY_EVERY).await;
    }

    set_known(false);

    let listed = async {
        while tokio::time::timeout(LIST_MAX, cache.synced()).await.is_err() {
            // The gate may have been disabled again.
            let is_gone = is_served(&client).await == Some(false);
            set_known(is_gone);

            if !is_gone {
                tracing::warn!(
                    "no device is allocated until the scheduler can list the DeviceTaintRules; check its role"
                );
            }
        }

        set_known(true);
    };

    tokio::join!(
        cache.follow(
            client.clone(),
            WatchSource::all(&TAINT_RULES),
            CancellationToken::new()
        ),
        listed
    );
}

/// `None` if the server does not say.
async fn is_served(client: &Client) -> Option<bool> {
    let listed: Result<Value, _> = client
        .get_path(&format!("/apis/{}", TAINT_RULES.api_version()))
        .await;

    match listed {
        Ok(listed) => Some(
            list_at(&listed, "resources")
                .iter()
                .any(|one| one["name"] == "devicetaintrules"),
        ),
        Err(error) => (failure::is_not_found(&error) || failure::is_unserved(&error)).then_some(false),
    }
}
