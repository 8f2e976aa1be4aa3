//! Creates the service account `default` in each active namespace.
//!
//! Upstream: `pkg/controller/serviceaccount`.

use std::sync::Arc;

use controller_runtime::{
    Action, Cache, Client, ObjectKey, ObjectPath, ObjectView as _, Reconcile, WatchSource, WorkQueue, failure,
};
use json_tree::json;

use crate::views::{MetadataOnly, Namespace};
use crate::{ControllerContext, resources};

const NAME: &str = "default";

struct ServiceAccountController {
    client: Client,
    namespaces: Cache<Namespace>,
    accounts: Cache<MetadataOnly>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, namespaces: &Cache<Namespace>) {
    let queue = WorkQueue::new();
    let accounts = Cache::<MetadataOnly>::new();
    let added = queue.clone();

    namespaces.on_change(move |change| {
        if let Some(namespace) = change.new {
            added.add(namespace.metadata().key());
        }
    });

    let deleted = queue.clone();

    accounts.on_change(move |change| {
        if change.new.is_none() {
            deleted.add(ObjectKey::new("", change.latest().metadata.namespace.clone()));
        }
    });

    context.follow(
        &accounts,
        WatchSource::all(&resources::SERVICE_ACCOUNTS).fields("metadata.name=default"),
    );

    let controller = Arc::new(ServiceAccountController {
        client: context.client("service-account-controller"),
        namespaces: namespaces.clone(),
        accounts: accounts.clone(),
    });

    context.work(controller, queue, 1, vec![namespaces.synced(), accounts.synced()]);
}

impl Reconcile for ServiceAccountController {
    fn name(&self) -> &'static str {
        "serviceaccount"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let active = self
            .namespaces
            .get(key)
            .is_some_and(|namespace| namespace.active());

        let exists = self
            .accounts
            .get(&ObjectKey::new(key.name.clone(), NAME))
            .is_some();

        if !active || exists {
            return Ok(Action::AwaitChange);
        }

        let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": NAME } });

        match self
            .client
            .create(
                &resources::SERVICE_ACCOUNTS,
                ObjectPath::collection_in(&key.name),
                &account,
            )
            .await
        {
            Err(error) if !failure::is_overtaken(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}
