//! Removes images that no pod uses, those with the oldest last use first.
//!
//! Upstream: `pkg/kubelet/images`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use proto::cri::Image;

use crate::context::AgentContext;
use crate::model::spec;
use crate::pod_table::PodTable;
use crate::runtime::RuntimeError;
use crate::settings::KubeletConfiguration;

/// When each image was first seen and last used by this agent, by its id.
#[derive(Default)]
pub struct ImageGarbageCollector(BTreeMap<String, (Timestamp, Option<Timestamp>)>);

struct UnusedImage {
    id: String,
    size: u64,
    /// It was unused for the maximum age.
    is_old: bool,
}

impl ImageGarbageCollector {
    /// Frees `bytes` if it can, and removes the images that were unused for too long. Returns the bytes that it has freed.
    pub async fn collect(
        &mut self,
        context: &AgentContext,
        pods: &PodTable,
        bytes: u64,
    ) -> Result<u64, RuntimeError> {
        let settings = &context.options.kubelet;
        let now = Timestamp::now();
        let archives = context.images.archives.outcome();
        let images = context.runtime.images().await?;
        let mut needed = needed(context, pods).await?;
        needed.extend(archives.into_iter().flat_map(|known| known.ids.iter().cloned()));
        let unused = self.unused(images, &needed, settings, now);

        // The images of the archives are not known before their import has ended.
        if archives.is_none() {
            return Ok(0);
        }

        Ok(remove(unused, bytes, |id| context.runtime.remove_image(id)).await)
    }

    /// Returns the images that may be removed, those with the oldest last use first.
    fn unused(
        &mut self,
        images: Vec<Image>,
        needed: &BTreeSet<String>,
        settings: &KubeletConfiguration,
        now: Timestamp,
    ) -> Vec<UnusedImage> {
        let before = std::mem::take(&mut self.0);
        let mut unused = BTreeSet::new();

        for image in images {
            let (seen, mut used) = before.get(&image.id).copied().unwrap_or((now, None));

            if image.pinned || needed.contains(&image.id) {
                used = Some(now);
            } else if now.duration_since(seen) >= settings.image_age_min.0 {
                unused.insert((used, seen, image.id.clone(), image.size));
            }

            self.0.insert(image.id, (seen, used));
        }

        let max = settings.image_age_max.0;
        let is_old = |last: Timestamp| max.is_positive() && now.duration_since(last) > max;
        let unused = unused.into_iter();

        unused
            .map(|(used, seen, id, size)| UnusedImage {
                id,
                size,
                is_old: is_old(used.unwrap_or(seen)),
            })
            .collect()
    }
}

/// The bytes that have to be freed on the disk of the images.
pub fn surplus(capacity: u64, available: u64, settings: &KubeletConfiguration) -> u64 {
    let above = |percent: u64| {
        capacity
            .saturating_sub(available)
            .saturating_sub(capacity / 100 * percent)
    };

    let is_due = settings.image_percent_high < 100 && above(settings.image_percent_high) > 0;

    if is_due {
        above(settings.image_percent_low)
    } else {
        0
    }
}

/// The message for a collection that has freed too little.
pub fn shortfall(wanted: u64, freed: u64) -> Option<String> {
    // Without numbers that change, repetitions are counted in one event.
    let message = "The disk of the images is above imageGCHighThresholdPercent, and the removal of unused images has freed too little.";
    (freed < wanted).then(|| message.to_owned())
}

async fn remove<F: Future<Output = Result<(), RuntimeError>>>(
    unused: Vec<UnusedImage>,
    bytes: u64,
    remove_image: impl Fn(String) -> F,
) -> u64 {
    let mut freed = 0_u64;

    for UnusedImage { id, size, is_old } in unused {
        if freed < bytes || is_old {
            // An image that cannot be removed stays the oldest one, and must not protect the others.
            if let Err(error) = remove_image(id.clone()).await {
                tracing::warn!(image = id, %error, "failed to remove unused image");
                continue;
            }

            tracing::info!(image = id, size, "removed unused image");
            freed = freed.saturating_add(size);
        }
    }

    freed
}

/// The ids of the images that containers have or that pods will need, and of the image of sandboxes.
async fn needed(context: &AgentContext, pods: &PodTable) -> Result<BTreeSet<String>, RuntimeError> {
    let mut names: BTreeSet<String> = context.runtime.pause_image().await?.into_iter().collect();

    for (pod, observed) in pods.observed() {
        names.extend(
            observed
                .containers
                .iter()
                .map(|container| container.image_ref.clone()),
        );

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
        ids.extend(context.runtime.image(name).await?.map(|image| image.id));
    }

    Ok(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_collected_between_the_thresholds() {
        assert_eq!(
            [16, 10].map(|available| surplus(100, available, &KubeletConfiguration::default())),
            [0, 10]
        );

        assert!(shortfall(10, 9).is_some() && shortfall(10, 10).is_none() && shortfall(0, 0).is_none());
    }

    #[test]
    fn unused_images_are_ordered_by_their_last_use() {
        let settings: KubeletConfiguration =
            json_tree::from_value(json_tree::json!({"imageMaximumGCAge": "10m"})).unwrap();

        let mut collector = ImageGarbageCollector::default();

        let mut at = |second, needed: &[&str]| {
            let images = ["a", "b", "c", "pinned"].map(|id| Image {
                id: id.into(),
                pinned: id == "pinned",
                ..Image::default()
            });

            let needed = needed.iter().map(|id| (*id).to_owned()).collect();
            let unused = collector.unused(images.into(), &needed, &settings, Timestamp::constant(second, 0));

            unused
                .iter()
                .map(|one| format!("{}{}", one.id, if one.is_old { "!" } else { "" }))
                .collect::<Vec<_>>()
                .join(" ")
        };

        assert_eq!(at(0, &[]), "");
        assert_eq!(at(119, &["b"]), "");
        assert_eq!(at(300, &["a"]), "c b");
        assert_eq!(at(800, &[]), "c! b! a");
    }

    #[tokio::test]
    async fn images_are_removed_until_enough_is_free_and_despite_failures() {
        let images = [("busy", 1), ("first", 2), ("spared", 4), ("old", 8)];

        let unused = images.map(|(id, size)| UnusedImage {
            id: id.into(),
            size,
            is_old: id == "old",
        });

        let answer = |id: String| {
            std::future::ready(if id == "busy" {
                Err(tonic::Status::internal("in use").into())
            } else {
                Ok(())
            })
        };

        assert_eq!(remove(unused.into(), 1, answer).await, 10);
    }
}
