//! Follows what the resolver needs besides Services: the ConfigMaps kube-dns and coredns-custom in kube-system, and the names
//! of namespaces.

use std::sync::Arc;

use controller_runtime::{Client, WatchSource};

use super::custom::CustomCorefile;
use super::forward::DnsRoutes;
use super::server::DnsResolver;
use crate::views::{self, CacheGroup, NAMESPACES, UntypedObject};

/// Runs until it is dropped. `domain` is that of the cluster.
pub async fn follow_settings(client: Client, resolver: Arc<DnsResolver>, domain: &str) {
    let mut caches = CacheGroup::new(client);
    let named = resolver.clone();

    caches.follow::<UntypedObject>(WatchSource::metadata(&NAMESPACES), move |change| {
        named.update(|zone| zone.set_namespace(&change.latest().metadata.name, change.new.is_some()));
        false
    });

    let settings = caches.follow::<UntypedObject>(views::settings("kube-dns"), |_| true);
    let custom = caches.follow::<UntypedObject>(views::settings(CustomCorefile::NAME), |_| true);
    let mut valid = DnsRoutes::default();
    caches.listed().await;

    loop {
        match DnsRoutes::parse(&settings.all().pop().unwrap_or_default().data) {
            Ok(routes) => valid = routes,
            Err(why) => {
                tracing::warn!(%why, "cannot use the ConfigMap kube-system/kube-dns, keeping the previous settings")
            }
        }

        let custom = CustomCorefile::parse(&custom.all().pop().unwrap_or_default().data, domain);

        if let Some(first) = custom.unused.first() {
            let count = custom.unused.len();

            tracing::warn!(
                count,
                first,
                "parts of the ConfigMap kube-system/coredns-custom are not supported"
            );
        }

        resolver.route(valid.clone().with(custom));
        resolver.routes_loaded.cancel();
        caches.changed().await;
    }
}
