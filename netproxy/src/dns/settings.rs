//! Follows what the resolver needs besides Services: the ConfigMaps kube-dns and coredns-custom in kube-system, and the names
//! of namespaces.

use std::sync::Arc;

use runtime::{Client, Source};

use super::custom::Custom;
use super::forward::Routes;
use super::server::Resolver;
use crate::views::{self, Caches, NAMESPACES, Object};

/// Runs until it is dropped. `domain` is that of the cluster.
pub async fn follow_settings(client: Client, resolver: Arc<Resolver>, domain: &str) {
    let (mut caches, named) = (Caches::new(client), resolver.clone());
    caches.follow::<Object>(Source::metadata(&NAMESPACES), move |change| {
        named.update(|zone| zone.set_namespace(&change.latest().metadata.name, change.new.is_some()));
        false
    });
    let settings = caches.follow::<Object>(views::settings("kube-dns"), |_| true);
    let custom = caches.follow::<Object>(views::settings(Custom::NAME), |_| true);
    let mut valid = Routes::default();
    loop {
        caches.changed().await;
        match Routes::parse(&settings.all().pop().unwrap_or_default().data) {
            Ok(routes) => valid = routes,
            Err(why) => {
                tracing::warn!(%why, "cannot use the ConfigMap kube-system/kube-dns, keeping the previous settings")
            }
        }
        let custom = Custom::parse(&custom.all().pop().unwrap_or_default().data, domain);
        if let Some(first) = custom.unused.first() {
            let count = custom.unused.len();
            tracing::warn!(count, first, "parts of the ConfigMap kube-system/coredns-custom have no effect");
        }
        resolver.route(valid.clone().with(custom));
    }
}
