//! Sends the bindings that become ready while earlier ones are under way as one transaction.

use api_objects::tree::str_at;
use controller_runtime::panics::PanicBackoff;
use controller_runtime::{Client, ObjectPath};
use json_tree::{Value, json};
use tokio::sync::{mpsc, oneshot};

use super::{BINDINGS_MAX, COMPONENT};
use crate::resources;

const TRANSACTIONS: &str = "/kontiki/v1/transactions";

/// A binding and the receiver of its result. The binding is returned if its transaction has failed.
type QueuedBinding = (Value, oneshot::Sender<Result<Result<(), kube::Error>, Value>>);

pub(super) struct BindingBatcher {
    client: Client,
    waiting: Option<mpsc::Sender<QueuedBinding>>,
}

impl BindingBatcher {
    /// Without `has_transactions`, each binding is a request of its own. The task ends when this value is dropped.
    pub(super) fn start(client: Client, has_transactions: bool) -> BindingBatcher {
        let waiting = has_transactions.then(|| {
            let (sender, mut receiver) = mpsc::channel(BINDINGS_MAX);
            let client = client.clone();

            tasks::spawn(async move {
                // The pods of an interrupted batch get an error and are tried again.
                let mut attempts = PanicBackoff::of(COMPONENT);
                while attempts.run("", run(&client, &mut receiver)).await.is_none() {}
            });

            sender
        });

        BindingBatcher { client, waiting }
    }

    pub(super) async fn bind(&self, binding: Value) -> Result<(), kube::Error> {
        let Some(waiting) = &self.waiting else {
            return single(&self.client, &binding).await;
        };

        let (sender, answer) = oneshot::channel();

        // Both fail only if the task has panicked, or was cancelled with the runtime.
        let _ = waiting.send((binding, sender)).await;

        match answer.await.map_err(|error| kube::Error::Service(error.into()))? {
            Ok(result) => result,
            // One pod that was deleted or refused must not fail the others.
            Err(binding) => single(&self.client, &binding).await,
        }
    }
}

async fn run(client: &Client, receiver: &mut mpsc::Receiver<QueuedBinding>) {
    let mut batch = Vec::new();

    while receiver.recv_many(&mut batch, BINDINGS_MAX).await > 0 {
        if batch.len() == 1
            && let Some((binding, sender)) = batch.pop()
        {
            let _ = sender.send(Ok(single(client, &binding).await));
            continue;
        }

        let items: Vec<Value> = batch
            .iter()
            .map(|(binding, _)| json!({ "bind": binding }))
            .collect();

        let is_bound = client
            .post_path(TRANSACTIONS, &json!({ "items": items }))
            .await
            .is_ok();

        for (binding, sender) in batch.drain(..) {
            let _ = sender.send(if is_bound { Ok(Ok(())) } else { Err(binding) });
        }
    }
}

async fn single(client: &Client, binding: &Value) -> Result<(), kube::Error> {
    let path = ObjectPath::namespaced(
        str_at(binding, "metadata.namespace"),
        str_at(binding, "metadata.name"),
    )
    .subresource("binding");

    client.submit(&resources::PODS, path, binding).await
}
