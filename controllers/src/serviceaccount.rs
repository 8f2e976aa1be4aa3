//! Creates the service account `default` in each active namespace.
//!
//! Upstream: `pkg/controller/serviceaccount`.

use std::sync::Arc;

use json_tree::json;
use runtime::{Cache, Client, Key, Next, Queue, Reconcile, Source, View as _, failure};

use crate::views::{Named, Namespace};
use crate::{Starter, resources};

const NAME: &str = "default";

struct ServiceAccounts {
    client: Client,
    namespaces: Cache<Namespace>,
    accounts: Cache<Named>,
}

pub(crate) fn start(starter: &mut Starter<'_>, namespaces: &Cache<Namespace>) {
    let queue = Queue::new();
    let accounts = Cache::<Named>::new();
    let added = queue.clone();
    namespaces.on_change(move |change| {
        if let Some(namespace) = change.new {
            added.add(namespace.metadata().key());
        }
    });
    let deleted = queue.clone();
    accounts.on_change(move |change| {
        if change.new.is_none() {
            deleted.add(Key::new("", change.latest().metadata.namespace.clone()));
        }
    });
    starter.follow(&accounts, Source::all(&resources::SERVICE_ACCOUNTS).fields("metadata.name=default"));
    let controller = Arc::new(ServiceAccounts {
        client: starter.client("service-account-controller"),
        namespaces: namespaces.clone(),
        accounts: accounts.clone(),
    });
    starter.work(controller, queue, 1, vec![namespaces.synced(), accounts.synced()]);
}

impl Reconcile for ServiceAccounts {
    fn name(&self) -> &'static str {
        "serviceaccount"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let active = self.namespaces.get(key).is_some_and(|namespace| namespace.active());
        let exists = self.accounts.get(&Key::new(key.name.clone(), NAME)).is_some();
        if !active || exists {
            return Ok(Next::Change);
        }
        let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": NAME } });
        match self.client.create(&resources::SERVICE_ACCOUNTS, (&key.name, "", ""), &account).await {
            Err(error) if !failure::is_overtaken(&error) => Err(error),
            _ => Ok(Next::Change),
        }
    }
}
