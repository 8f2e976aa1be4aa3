//! Follows resources that the server has only with a feature gate, which can be enabled at any time.

use std::sync::Arc;

use controller_runtime::{Cache, ReflectedObject, ResourceType, WatchSource};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;

use crate::views::MetadataOnly;
use crate::{ControllerContext, resources};

/// The APIServices, which show the served group versions.
#[derive(Default)]
pub(crate) struct GatedResources(Cache<MetadataOnly>);

impl GatedResources {
    /// Fills a cache from the moment at which its resource is served.
    pub(crate) fn follow<T: ReflectedObject + DeserializeOwned>(
        &self,
        context: &mut ControllerContext<'_>,
        cache: &Cache<T>,
        resource: &ResourceType,
    ) {
        let served = Arc::new(Notify::new());
        let name = format!("{}.{}", resource.version, resource.group);
        let seen = Arc::clone(&served);

        self.0.on_change(move |change| {
            if change.latest().metadata.name == name {
                seen.notify_one();
            }
        });

        let cancel = context.cancel.clone();
        let follow = cache.follow(context.reader.clone(), WatchSource::all(resource), cancel.clone());

        context.spawn(Box::pin(async move {
            if cancel.run_until_cancelled(served.notified()).await.is_some() {
                follow.await;
            }
        }));
    }

    /// Starts to watch, after all calls of [`GatedResources::follow`].
    pub(crate) fn start(self, context: &mut ControllerContext<'_>) {
        context.follow(&self.0, WatchSource::metadata(&resources::API_SERVICES));
    }
}
