//! Follows what the resolver needs besides Services: the ConfigMap kube-system/kube-dns, and the names of namespaces.

use std::sync::Arc;

use runtime::{Client, Source};

use super::forward::Routes;
use super::server::Resolver;
use crate::views::{self, Caches, NAMESPACES, Object};

/// Runs until it is dropped.
pub async fn follow_settings(client: Client, resolver: Arc<Resolver>) {
    let (mut caches, named) = (Caches::new(client), resolver.clone());
    caches.follow::<Object>(Source::metadata(&NAMESPACES), move |change| {
        named.update(|zone| zone.set_namespace(&change.latest().metadata.name, change.new.is_some()));
        false
    });
    let settings = caches.follow::<Object>(views::settings("kube-dns"), |_| true);
    loop {
        caches.changed().await;
        match Routes::parse(&settings.all().pop().unwrap_or_default().data) {
            Ok(routes) => resolver.route(routes),
            Err(why) => {
                tracing::warn!(%why, "cannot use the ConfigMap kube-system/kube-dns, keeping the previous settings")
            }
        }
    }
}
