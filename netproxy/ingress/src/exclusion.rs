//! Runs the proxy only on a node that is not excluded from load balancers. The API refuses the keys to any other node.

use controller_runtime::{Cache, Client, WatchSource};
use futures::future::BoxFuture;
use netproxy::held_sockets;
use netproxy::views::{CacheGroup, EXCLUDED_FROM_BALANCERS, NODES, UntypedObject};
use tokio_util::sync::CancellationToken;

use crate::proxy::{self, IngressProxyOptions};

/// Runs the proxy of a node until `stop`, and then lets the requests in progress finish.
pub fn serve(
    client: Client,
    node: String,
    options: impl Fn() -> IngressProxyOptions + Send + 'static,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut caches = CacheGroup::new(client.clone());
        let source = WatchSource::metadata(&NODES).fields(&format!("metadata.name={node}"));
        let nodes = caches.follow::<UntypedObject>(source, |_| true);

        while !stop.is_cancelled() {
            let waiting = stop.run_until_cancelled(until(&mut caches, &nodes, |is_excluded| {
                if is_excluded {
                    held_sockets::keep_listeners(&Default::default());
                }

                !is_excluded
            }));

            if waiting.await.is_none() {
                return;
            }

            let ending = stop.child_token();

            let watching = ending.run_until_cancelled(async {
                until(&mut caches, &nodes, |is_excluded| is_excluded).await;
                tracing::info!("this node is excluded from load balancers, stopping its ingress proxy");
                ending.cancel();
            });

            tokio::join!(proxy::serve(client.clone(), options(), ending.clone()), watching);
        }
    })
}

/// Waits until the Node exists, and `is_reached` accepts whether it is excluded.
async fn until(caches: &mut CacheGroup, nodes: &Cache<UntypedObject>, is_reached: impl Fn(bool) -> bool) {
    loop {
        let node = nodes.all().pop();

        if node.is_some_and(|node| is_reached(node.metadata.labels.contains_key(EXCLUDED_FROM_BALANCERS))) {
            return;
        }

        caches.changed().await;
    }
}
