//! Registers the plugins that have a socket in the directory `plugins_registry`, and removes them with their sockets.
//!
//! Upstream: `pkg/kubelet/pluginmanager/pluginwatcher`.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::plugins::{Identity, Verdict};
use tasks::retry;
use tokio_util::sync::CancellationToken;

use super::csi_node;
use crate::context::AgentContext;
use crate::plugins::devices;
use crate::plugins::registry::{CLAIMS, DEVICES, PluginSocket, RegisteredPlugin, STORAGE};

/// The directories that plugins mount from the node.
pub const DIRECTORIES: [&str; 3] = ["plugins_registry", "plugins", "device-plugins"];
const SCAN_EVERY: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_mins(2);
/// Pause after a storage driver that has left could not be removed from the API.
const WITHDRAW_RETRY: Duration = Duration::from_secs(30);

/// Runs until it is dropped.
pub async fn run(context: &AgentContext) {
    let directory = context.options.pods_dir.join(DIRECTORIES[0]);
    let mut known = BTreeMap::new();
    let mut followed = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(SCAN_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            Some(()) = followed.next() => continue,
            _ = ticks.tick() => {}
        }

        let found = sockets(&directory);
        known.retain(|socket, _| found.contains(socket));

        for socket in found {
            known
                .entry(socket)
                .or_insert_with_key(|(path, _): &(PathBuf, _)| {
                    let removed = CancellationToken::new();
                    followed.push(follow(context, path.clone(), removed.clone()));
                    removed.drop_guard()
                });
        }
    }
}

/// The sockets in and below a directory, with the time of their creation.
fn sockets(directory: &Path) -> Vec<(PathBuf, (i64, i64))> {
    let mut found = Vec::new();

    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            _ if entry.file_name().as_encoded_bytes().starts_with(b".") => {}
            Ok(file) if file.is_dir() => found.extend(sockets(&entry.path())),
            Ok(file) if file.file_type().is_socket() => {
                found.push((entry.path(), (file.mtime(), file.mtime_nsec())))
            }
            _ => {}
        }
    }

    found
}

/// Keeps the plugin of one socket registered until the socket is `removed`.
async fn follow(context: &AgentContext, origin: PathBuf, removed: CancellationToken) {
    let registering = retry::until_ok(
        retry::doubling(SCAN_EVERY, RETRY_MAX),
        || register(context, &origin),
        |error| tracing::warn!(socket = %origin.display(), error, "failed to register plugin, retrying"),
    );

    let Some(plugin) = removed.run_until_cancelled(registering).await else {
        return;
    };

    let Identity { kind, name, .. } = &plugin.identity;
    tracing::info!(kind, name, "plugin registered");
    context.plugins.0.send_modify(|all| all.push(plugin.clone()));

    if kind == DEVICES {
        removed
            .run_until_cancelled(context.devices.follow(name, plugin.socket.clone()))
            .await;
    }

    if kind == CLAIMS {
        let versions = &plugin.identity.versions;
        let health = context.plugins.health();
        let reports = health.follow(name, versions, &plugin.socket.0, context.gates.subscribe());

        removed.run_until_cancelled(reports).await;
    }

    removed.cancelled().await;

    context.plugins.0.send_if_modified(|all| {
        all.extract_if(.., |other| other.origin == origin)
            .next()
            .is_some()
    });

    tracing::info!(kind, name, "plugin removed");

    while kind == STORAGE
        && context.plugins.find(kind, name).await.is_none()
        && let Err(error) = csi_node::set(context, name, None).await
    {
        tracing::warn!(name, %error, "failed to remove plugin from the API, retrying");
        tokio::time::sleep(WITHDRAW_RETRY).await;
    }
}

async fn register(context: &AgentContext, origin: &Path) -> Result<RegisteredPlugin, String> {
    let registrar = PluginSocket::at(origin);

    let identity: Identity = registrar
        .call("/pluginregistration.Registration/GetInfo", &())
        .await?;

    let socket = match identity.endpoint.trim_start_matches("unix://") {
        "" => registrar.clone(),
        path => PluginSocket::at(Path::new(path)),
    };

    let is_supported = identity
        .versions
        .iter()
        .any(|version| match identity.kind.as_str() {
            STORAGE => version.trim_start_matches('v').starts_with("1."),
            CLAIMS => version == "v1.DRAPlugin" || version == "v1beta1.DRAPlugin",
            DEVICES => version == "v1beta1" && devices::is_resource(&identity.name),
            _ => false,
        });

    let mut verdict = Verdict {
        accepted: is_supported,
        error: String::new(),
    };

    if !is_supported {
        let Identity {
            kind, name, versions, ..
        } = &identity;

        verdict.error =
            format!("the plugin {name:?} of type {kind:?} with the versions {versions:?} is not supported");
    } else if identity.kind == STORAGE {
        let node = socket.call("/csi.v1.Node/NodeGetInfo", &()).await?;

        csi_node::set(context, &identity.name, Some(node))
            .await
            .map_err(|error| ::controller_runtime::failure::message(&error))?;
    }

    registrar
        .call::<()>(
            "/pluginregistration.Registration/NotifyRegistrationStatus",
            &verdict,
        )
        .await?;

    if is_supported {
        Ok(RegisteredPlugin {
            identity,
            socket,
            origin: origin.to_owned(),
        })
    } else {
        Err(verdict.error)
    }
}
