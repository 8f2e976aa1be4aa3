//! Device plugins: each offers devices as an extended resource of the node, such as `example.com/gpu`.
//!
//! Upstream: `pkg/kubelet/cm/devicemanager`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use proto::plugins::{Register, Stock, Wishes};
use serde::{Deserialize, Serialize};
use tasks::retry::{self, Retryable as _};
use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};
use tonic::Status;

use super::registry::{ARRIVAL_MAX, PluginSocket};
use crate::grpc::{self, server};
use crate::state::{StateDb, StateRecord};

pub const HEALTHY: &str = "Healthy";
/// Number of plugins and connections that are served at a time.
const PLUGINS_MAX: usize = 256;
/// A plugin may register before it listens. It is asked this often, with this pause.
const ATTEMPTS: (usize, Duration) = (50, Duration::from_millis(200));

/// A connected plugin with its devices.
#[derive(Clone)]
pub struct DevicePlugin {
    /// Also identifies the registration.
    pub socket: Arc<PluginSocket>,
    pub wishes: Wishes,
    pub stock: Arc<Stock>,
}

/// A resource that a plugin has offered. The node reports none of it while the plugin is absent, also after a restart.
#[derive(PartialEq, Serialize, Deserialize)]
struct ResourceRecord;

impl StateRecord for ResourceRecord {
    const KIND: &'static str = "resource";
}

pub struct DevicePlugins {
    state: StateDb,
    /// By resource; `None` while the plugin is absent.
    pub offers: watch::Sender<BTreeMap<String, Option<DevicePlugin>>>,
}

/// Withdraws the offer of a registration when it is dropped.
struct RegistrationGuard<'a>(&'a DevicePlugins, &'a str, Arc<PluginSocket>);

/// Whether a name is one of an extended resource.
pub(crate) fn is_resource(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && schema::selectors::names::key_problems(name).is_empty()
}

impl DevicePlugins {
    pub fn new(state: StateDb) -> DevicePlugins {
        let known = state
            .all::<ResourceRecord>("")
            .unwrap_or_default()
            .into_iter()
            .map(|(resource, _)| (resource, None));

        DevicePlugins {
            offers: watch::Sender::new(known.collect()),
            state,
        }
    }

    /// For each resource, the number of all devices and of the healthy ones.
    pub fn counts(&self) -> Vec<(String, usize, usize)> {
        let count = |(resource, offer): (&String, &Option<DevicePlugin>)| {
            let devices = offer.iter().flat_map(|offer| &offer.stock.devices);

            (
                resource.clone(),
                devices.clone().count(),
                devices.filter(|device| device.health == HEALTHY).count(),
            )
        };

        self.offers.borrow().iter().map(count).collect()
    }

    /// The offer of a resource. The error is a message for an event.
    pub async fn offer(&self, resource: &str) -> Result<DevicePlugin, String> {
        let mut changes = self.offers.subscribe();
        let arrived = changes.wait_for(|all| all.get(resource).is_some_and(Option::is_some));

        let all = tokio::time::timeout(ARRIVAL_MAX, arrived)
            .await
            .ok()
            .and_then(Result::ok);

        all.and_then(|all| all[resource].clone())
            .ok_or_else(|| format!("the device plugin for {resource} is not running"))
    }

    /// Accepts registrations on `kubelet.sock` in the directory until it is dropped.
    pub async fn listen(&self, directory: &Path) {
        // Plugins register again when their sockets disappear.
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry
                .file_type()
                .is_ok_and(|kind| std::os::unix::fs::FileTypeExt::is_socket(&kind))
            {
                let _ = std::fs::remove_file(entry.path());
            }
        }

        let listener = match UnixListener::bind(directory.join("kubelet.sock")) {
            Ok(listener) => listener,
            Err(error) => {
                return tracing::warn!(%error, directory = %directory.display(), "cannot listen for device plugins");
            }
        };

        let (sender, mut accepted) = mpsc::channel(PLUGINS_MAX);

        let methods: server::UnaryService =
            Arc::new(move |method, request| std::future::ready(register(&method, request, &sender)).boxed());

        let mut tasks = FuturesUnordered::new();

        loop {
            tokio::select! {
                Some(()) = tasks.next() => {}
                connection = listener.accept(), if tasks.len() < PLUGINS_MAX => match connection {
                    Ok((stream, _)) => tasks.push(server::serve(stream, Arc::clone(&methods)).boxed()),
                    Err(_) => tokio::time::sleep(ATTEMPTS.1).await,
                },
                Some(plugin) = accepted.recv(), if tasks.len() < PLUGINS_MAX => {
                    let socket = PluginSocket::at(&directory.join(&plugin.endpoint));
                    tasks.push(async move { self.follow(&plugin.resource, socket).await }.boxed());
                }
            }
        }
    }

    /// Offers the devices of a plugin until its connection ends.
    pub(crate) async fn follow(&self, resource: &str, socket: PluginSocket) {
        let error = RegistrationGuard(self, resource, Arc::new(socket))
            .watch()
            .await
            .err();

        tracing::warn!(resource, error, "device plugin disconnected");
    }
}

/// Answers the one call that device plugins make.
fn register(method: &str, request: Bytes, accepted: &mpsc::Sender<Register>) -> Result<Vec<u8>, Status> {
    if method != "/v1beta1.Registration/Register" {
        return Err(server::unknown(method));
    }

    let result = Register::decode(request)
        .map_err(|_| "cannot decode the request")
        .and_then(|request| match request.version.as_str() {
            "v1beta1" if is_resource(&request.resource) => {
                accepted.try_send(request).map_err(|_| "too many registrations")
            }
            "v1beta1" => Err("the resource name is invalid; it must have the form example.com/name"),
            _ => Err("the only supported version is v1beta1"),
        });

    result.map(|()| Vec::new()).map_err(Status::invalid_argument)
}

impl RegistrationGuard<'_> {
    async fn watch(&self) -> Result<(), String> {
        let RegistrationGuard(devices, resource, socket) = self;

        let wishes: Wishes = (|| socket.call("/v1beta1.DevicePlugin/GetDevicePluginOptions", &()))
            .retry(retry::every(ATTEMPTS.1).with_max_times(ATTEMPTS.0 - 1))
            .await?;

        devices.state.put(resource, Some(&ResourceRecord)).await?;
        let text = |status: Status| status.message().to_owned();

        let mut lists =
            grpc::server_streaming(socket.0.clone(), "/v1beta1.DevicePlugin/ListAndWatch", Vec::new())
                .await
                .map_err(text)?;

        tracing::info!(resource, "device plugin registered");

        while let Some(list) = lists.message().await.map_err(text)? {
            let offer = DevicePlugin {
                socket: Arc::clone(socket),
                wishes,
                stock: Arc::new(grpc::decode(list).map_err(text)?),
            };

            devices
                .offers
                .send_modify(|all| drop(all.insert((*resource).to_owned(), Some(offer))));
        }

        Ok(())
    }
}

impl Drop for RegistrationGuard<'_> {
    fn drop(&mut self) {
        let is_own = |offer: &mut DevicePlugin| Arc::ptr_eq(&offer.socket, &self.2);

        self.0.offers.send_if_modified(|all| {
            all.get_mut(self.1)
                .and_then(|offer| offer.take_if(is_own))
                .is_some()
        });
    }
}
