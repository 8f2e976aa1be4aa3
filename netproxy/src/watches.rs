//! The table of resources that the proxy watches, and the loop that follows one of them.
//!
//! Upstream: `pkg/proxy/config`.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use runtime::{Client, Event, Key, Resource, Source, Watch, panics};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::inputs::{COMPONENT, Inputs};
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
fn table(node: &str) -> Vec<Row> {
    vec![
        row::<Service>("", Inputs::set_service),
        row::<EndpointSlice>("", Inputs::set_slice),
        row::<Node>(&format!("metadata.name={node}"), Inputs::set_node),
        row::<NodeAddresses>("", Inputs::set_node_addresses),
        Box::new(|_, sender| Box::pin(follow_host(sender))),
    ]
}

/// The types of `k8s-openapi` that can be watched.
trait Object:
    k8s_openapi::Resource<Scope: 'static>
    + k8s_openapi::Metadata<Ty = ObjectMeta>
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> Object for K where
    K: k8s_openapi::Resource<Scope: 'static>
        + k8s_openapi::Metadata<Ty = ObjectMeta>
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

type Update<K> = fn(&mut Inputs, &Key, Option<&K>);
type Row = Box<dyn FnOnce(Client, mpsc::Sender<Change>) -> BoxFuture<'static, ()>>;

fn row<K: Object>(fields: &str, update: Update<K>) -> Row {
    let source = Source::all(&Resource::of::<K>()).fields(fields);
    Box::new(move |client, sender| {
        Box::pin(async move {
            let following = follow(Watch::new(client, source), update, sender.clone());
            if panics::contained(COMPONENT, "", following).await.is_none() {
                // The proxy may have ended meanwhile.
                let _ = sender.send(Change::Panicked).await;
            }
        })
    })
}

/// A change that one of the watches has received.
enum Change {
    /// An object was created, changed or deleted; the function updates the inputs.
    Object((TypeId, Key), Box<dyn FnOnce(&mut Inputs) + Send>),
    /// The addresses or the SSH ports of this host have changed.
    Host(LocalHost),
    /// The watch has delivered all existing objects for the first time.
    Listed,
    /// The watch has ended with a panic, so the proxy must start again.
    Panicked,
}

/// The changes of all watched resources.
pub struct Changes {
    receiver: mpsc::Receiver<Change>,
    /// The number of watches that have not delivered all existing objects yet.
    unlisted: usize,
}

impl Changes {
    /// Starts all watches. They end when the result is dropped.
    pub fn watch(client: &Client, node: &str) -> Self {
        let (sender, receiver) = mpsc::channel(CHANGES_MAX);
        let table = table(node);
        let unlisted = table.len();
        for follow in table {
            tokio::spawn(follow(client.clone(), sender.clone()));
        }
        Self { receiver, unlisted }
    }

    /// Changes without watches, and a function that sends one.
    #[cfg(test)]
    pub fn of_services() -> (Self, impl Fn(&str, Option<Service>)) {
        let (sender, receiver) = mpsc::channel(CHANGES_MAX);
        let send = move |name: &str, service| {
            let (namespace, name) = name.split_once('/').expect("a namespace and a name");
            assert!(sender.try_send(change(Key::new(namespace, name), service, Inputs::set_service)).is_ok());
        };
        (Self { receiver, unlisted: 0 }, send)
    }

    /// Waits for the next change and applies it to `inputs`. Returns `false` if all watches have ended.
    pub async fn apply_next(&mut self, inputs: &mut Inputs) -> bool {
        let change = self.receiver.recv().await;
        change.map(|change| self.apply(change, inputs)).is_some()
    }

    /// Applies the changes that have been received. Of several changes of one object, only the last costs work.
    pub fn apply_waiting(&mut self, inputs: &mut Inputs) {
        let mut latest = BTreeMap::new();
        for _ in 0..READ_MAX {
            match self.receiver.try_recv() {
                Ok(Change::Object(object, update)) => drop(latest.insert(object, update)),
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

    fn apply(&mut self, change: Change, inputs: &mut Inputs) {
        match change {
            Change::Object(_, update) => update(inputs),
            Change::Host(host) => inputs.set_local_host(host),
            Change::Panicked => panic!("a watch of the proxy has ended"),
            Change::Listed => self.unlisted -= 1,
        }
    }
}

/// Sends the changes of one resource until the receiver is dropped.
async fn follow<K: Object>(mut watch: Watch<K>, update: Update<K>, sender: mpsc::Sender<Change>) {
    let mut known = BTreeSet::new();
    let mut is_complete = false;
    loop {
        let event = tokio::select! {
            () = sender.closed() => return,
            event = watch.next() => event,
        };
        let mut changes = Vec::new();
        match event {
            Event::Listed(objects) => {
                let listed: BTreeSet<Key> =
                    objects.iter().map(key_of).chain(watch.unreadable().keys().cloned()).collect();
                changes.extend(known.difference(&listed).cloned().map(|key| change(key, None, update)));
                changes
                    .extend(objects.into_iter().map(|object| change(key_of(&object), Some(object), update)));
                known = listed;
                changes.extend((!is_complete).then_some(Change::Listed));
                is_complete = true;
            }
            Event::Applied(object) => {
                known.insert(key_of(&object));
                changes.push(change(key_of(&object), Some(object), update));
            }
            Event::Deleted(object) => {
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
async fn follow_host(sender: mpsc::Sender<Change>) {
    let mut listed = Some(Change::Listed);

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
    sender: &mpsc::Sender<Change>,
    listed: &mut Option<Change>,
) -> io::Result<Infallible> {
    let mut watch = LocalHostWatch::open()?;

    loop {
        for change in [Change::Host(watch.host().clone())].into_iter().chain(listed.take()) {
            // The caller notices that the proxy has ended.
            let _ = sender.send(change).await;
        }
        watch.changed().await?;
    }
}

fn change<K: Object>(key: Key, object: Option<K>, update: Update<K>) -> Change {
    Change::Object(
        (TypeId::of::<K>(), key.clone()),
        Box::new(move |inputs| update(inputs, &key, object.as_ref())),
    )
}

fn key_of<K: Object>(object: &K) -> Key {
    let metadata = object.metadata();
    Key::new(metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
}
