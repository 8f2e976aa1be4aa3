//! The table of resources that the proxy watches, and the loop that follows one of them.
//!
//! Upstream: `pkg/proxy/config`.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::time::Duration;

use controller_runtime::{Client, ObjectKey, ResourceType, TypedWatcher, WatchSource, WatcherEvent, panics};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::inputs::{COMPONENT, ProxyInputs};
use crate::local_host::LocalHostWatch;
use crate::model::LocalHost;
use crate::node_addresses::NodeAddresses;

/// Maximum number of changes that wait to be applied. Beyond it, the watches pause.
const CHANGES_MAX: usize = 1024;
/// Number of changes that are read between two changes of the kernel.
const READ_MAX: usize = 16 * CHANGES_MAX;
/// Pause after the addresses of the host could not be read.
const RETRY: Duration = Duration::from_secs(1);

/// The watched resources. Each row names the resource, the field selector (empty selects all objects) and the function
/// that updates the inputs with one object, or with `None` if the object was deleted.
fn table(node: &str) -> Vec<WatchStarter> {
    vec![
        row::<Service>("", ProxyInputs::set_service),
        row::<EndpointSlice>("", ProxyInputs::set_slice),
        row::<Node>(&format!("metadata.name={node}"), ProxyInputs::set_node),
        row::<NodeAddresses>("", ProxyInputs::set_node_addresses),
        Box::new(|_, sender| Box::pin(follow_host(sender))),
    ]
}

/// The types of `k8s-openapi` that can be watched.
trait ProxyResource:
    k8s_openapi::Resource<Scope: 'static>
    + k8s_openapi::Metadata<Ty = ObjectMeta>
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> ProxyResource for K where
    K: k8s_openapi::Resource<Scope: 'static>
        + k8s_openapi::Metadata<Ty = ObjectMeta>
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

type UpdateInputs<K> = fn(&mut ProxyInputs, &ObjectKey, Option<&K>);
type WatchStarter = Box<dyn FnOnce(Client, mpsc::Sender<InputChange>) -> BoxFuture<'static, ()>>;

fn row<K: ProxyResource>(fields: &str, update: UpdateInputs<K>) -> WatchStarter {
    let source = WatchSource::all(&ResourceType::of::<K>()).fields(fields);

    Box::new(move |client, sender| {
        Box::pin(async move {
            let following = follow(TypedWatcher::new(client, source), update, sender.clone());

            if panics::contained(COMPONENT, "", following).await.is_none() {
                // The proxy may have ended meanwhile.
                let _ = sender.send(InputChange::Panicked).await;
            }
        })
    })
}

/// A change that one of the watches has received.
enum InputChange {
    /// An object was created, changed or deleted; the function updates the inputs.
    Object((TypeId, ObjectKey), Box<dyn FnOnce(&mut ProxyInputs) + Send>),
    /// The addresses or the SSH ports of this host have changed.
    Host(LocalHost),
    /// The watch has delivered all existing objects for the first time.
    Listed,
    /// The watch has ended with a panic, so the proxy must start again.
    Panicked,
}

/// The changes of all watched resources.
pub struct InputChanges {
    receiver: mpsc::Receiver<InputChange>,
    /// The number of watches that have not delivered all existing objects yet.
    unlisted: usize,
}

impl InputChanges {
    /// Starts all watches. They end when the result is dropped.
    pub fn watch(client: &Client, node: &str) -> Self {
        let (sender, receiver) = mpsc::channel(CHANGES_MAX);
        let table = table(node);
        let unlisted = table.len();

        for follow in table {
            tasks::spawn(follow(client.clone(), sender.clone()));
        }

        Self { receiver, unlisted }
    }

    /// Changes without watches, and a function that sends one.
    #[cfg(test)]
    pub fn of_services() -> (Self, impl Fn(&str, Option<Service>)) {
        let (sender, receiver) = mpsc::channel(CHANGES_MAX);

        let send = move |name: &str, service| {
            let (namespace, name) = name.split_once('/').expect("a namespace and a name");

            assert!(
                sender
                    .try_send(change(
                        ObjectKey::new(namespace, name),
                        service,
                        ProxyInputs::set_service
                    ))
                    .is_ok()
            );
        };

        (
            Self {
                receiver,
                unlisted: 0,
            },
            send,
        )
    }

    /// Waits for the next change and applies it to `inputs`. Returns `false` if all watches have ended.
    pub async fn apply_next(&mut self, inputs: &mut ProxyInputs) -> bool {
        let change = self.receiver.recv().await;
        change.map(|change| self.apply(change, inputs)).is_some()
    }

    /// Applies the changes that have been received. Of several changes of one object, only the last costs work.
    pub fn apply_waiting(&mut self, inputs: &mut ProxyInputs) {
        let mut latest = BTreeMap::new();

        for _ in 0..READ_MAX {
            match self.receiver.try_recv() {
                Ok(InputChange::Object(object, update)) => drop(latest.insert(object, update)),
                Ok(other) => self.apply(other, inputs),
                Err(_) => break,
            }
        }

        latest.into_values().for_each(|update| update(inputs));
    }

    /// Whether all existing objects are known. Before that, a Service may only seem to have no backends.
    pub fn are_complete(&self) -> bool {
        self.unlisted == 0
    }

    fn apply(&mut self, change: InputChange, inputs: &mut ProxyInputs) {
        match change {
            InputChange::Object(_, update) => update(inputs),
            InputChange::Host(host) => inputs.set_local_host(host),
            InputChange::Panicked => panic!("a watch of the proxy has ended"),
            InputChange::Listed => self.unlisted -= 1,
        }
    }
}

/// Sends the changes of one resource until the receiver is dropped.
async fn follow<K: ProxyResource>(
    mut watch: TypedWatcher<K>,
    update: UpdateInputs<K>,
    sender: mpsc::Sender<InputChange>,
) {
    let mut known = BTreeSet::new();
    let mut is_complete = false;

    loop {
        let event = tokio::select! {
            () = sender.closed() => return,
            event = watch.next() => event,
        };

        let mut changes = Vec::new();

        match event {
            WatcherEvent::Listed(objects) => {
                let listed: BTreeSet<ObjectKey> = objects
                    .iter()
                    .map(key_of)
                    .chain(watch.unreadable().keys().cloned())
                    .collect();

                changes.extend(
                    known
                        .difference(&listed)
                        .cloned()
                        .map(|key| change(key, None, update)),
                );

                changes.extend(
                    objects
                        .into_iter()
                        .map(|object| change(key_of(&object), Some(object), update)),
                );

                known = listed;
                changes.extend((!is_complete).then_some(InputChange::Listed));
                is_complete = true;
            }
            WatcherEvent::Applied(object) => {
                known.insert(key_of(&object));
                changes.push(change(key_of(&object), Some(object), update));
            }
            WatcherEvent::Deleted(object) => {
                known.remove(&key_of(&object));
                changes.push(change(key_of(&object), None, update));
            }
        }

        for change in changes {
            if sender.send(change).await.is_err() {
                return;
            }
        }
    }
}

/// Sends the facts about this host until the receiver is dropped. The proxy changes no rule before it has the first ones.
async fn follow_host(sender: mpsc::Sender<InputChange>) {
    let mut listed = Some(InputChange::Listed);

    loop {
        let Err(error) = tokio::select! {
            () = sender.closed() => return,
            failed = send_host_changes(&sender, &mut listed) => failed,
        };

        tracing::warn!(%error, "cannot read the addresses of this host, retrying");
        tokio::time::sleep(RETRY).await;
    }
}

async fn send_host_changes(
    sender: &mpsc::Sender<InputChange>,
    listed: &mut Option<InputChange>,
) -> io::Result<Infallible> {
    let mut watch = LocalHostWatch::open()?;

    loop {
        for change in [InputChange::Host(watch.host().clone())]
            .into_iter()
            .chain(listed.take())
        {
            // The caller notices that the proxy has ended.
            let _ = sender.send(change).await;
        }

        watch.changed().await?;
    }
}

fn change<K: ProxyResource>(key: ObjectKey, object: Option<K>, update: UpdateInputs<K>) -> InputChange {
    InputChange::Object(
        (TypeId::of::<K>(), key.clone()),
        Box::new(move |inputs| update(inputs, &key, object.as_ref())),
    )
}

fn key_of<K: ProxyResource>(object: &K) -> ObjectKey {
    let metadata = object.metadata();

    ObjectKey::new(
        metadata.namespace.clone().unwrap_or_default(),
        metadata.name.clone().unwrap_or_default(),
    )
}
