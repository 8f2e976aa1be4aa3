//! Removes images that no pod uses, those with the oldest last use first.
//!
//! Upstream: `pkg/kubelet/images`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::pod::pods::Pods;
use crate::pod::spec;
use crate::runtime::RuntimeError;
use crate::shared::Shared;

/// When each image was first seen and last used by this agent, by its id.
#[derive(Default)]
pub struct Collector(BTreeMap<String, (Timestamp, Option<Timestamp>)>);

impl Collector {
    /// Frees `bytes` if it can, and removes the images that were unused for too long.
    pub async fn collect(
        &mut self,
        shared: &Shared,
        pods: &Pods,
        mut bytes: u64,
    ) -> Result<(), RuntimeError> {
        // The images of the archives are not known before their import has ended.
        let archives = shared.images.archives.outcome();
        let (settings, now) = (&shared.options.kubelet, Timestamp::now());
        let (images, needed) = (shared.runtime.images().await?, needed(shared, pods).await?);
        let (before, mut unused) = (std::mem::take(&mut self.0), BTreeSet::new());
        for image in images {
            let (seen, mut used) = before.get(&image.id).copied().unwrap_or((now, None));
            if image.pinned
                || needed.contains(&image.id)
                || archives.is_some_and(|known| known.ids.contains(&image.id))
            {
                used = Some(now);
            } else if archives.is_some() && now.duration_since(seen) >= settings.image_age_min.0 {
                unused.insert((used, seen, image.id.clone(), image.size));
            }
            self.0.insert(image.id, (seen, used));
        }
        for (used, seen, id, size) in unused {
            let is_old = settings.image_age_max.0.is_positive()
                && now.duration_since(used.unwrap_or(seen)) > settings.image_age_max.0;
            if bytes > 0 || is_old {
                // An image that cannot be removed stays the oldest one, and must not protect the others.
                if let Err(error) = shared.runtime.remove_image(id.clone()).await {
                    tracing::warn!(image = id, %error, "failed to remove unused image");
                    continue;
                }
                tracing::info!(image = id, size, "removed unused image");
                bytes = bytes.saturating_sub(size);
            }
        }
        Ok(())
    }
}

/// The ids of the images that containers have or that pods will need, and of the image of sandboxes.
async fn needed(shared: &Shared, pods: &Pods) -> Result<BTreeSet<String>, RuntimeError> {
    let mut names: BTreeSet<String> = shared.runtime.pause_image().await?.into_iter().collect();
    for (pod, observed) in pods.observed() {
        names.extend(observed.containers.iter().map(|container| container.image_ref.clone()));
        if !spec::is_finished(&pod) {
            names.extend(spec::containers(&pod).filter_map(|(_, container)| container.image.clone()));
            names.extend(
                spec::spec(&pod)
                    .volumes
                    .iter()
                    .flatten()
                    .filter_map(|volume| volume.image.as_ref()?.reference.clone()),
            );
        }
    }
    let mut ids = BTreeSet::new();
    for name in names {
        ids.extend(shared.runtime.image(name).await?.map(|image| image.id));
    }
    Ok(ids)
}
