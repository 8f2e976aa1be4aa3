//! The local storage that a pod uses: its emptyDir volumes, its logs, and what its containers have written.

use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, Volume};
use values::quantity::{self, Format, Quantity};

use crate::Options;
use crate::pod::observed::Observed;
use crate::pod::{resources, spec};
use crate::usage::disk::{self, Size};

const RESOURCE: &str = "ephemeral-storage";

/// Reads directories, and therefore blocks.
pub struct Meter<'a> {
    pub options: &'a Options,
    /// What the runtime reports, by container id.
    pub written: &'a BTreeMap<String, Size>,
}

/// Whether the pod or one of its volumes has a limit.
pub fn is_limited(pod: &Pod) -> bool {
    on_disk(pod).any(|(_, limit)| limit.is_some()) || limit(pod).is_some()
}

fn limit(pod: &Pod) -> Option<u64> {
    resources::whole(resources::summary(pod).limits.as_ref(), RESOURCE)
}

/// The emptyDir volumes on the node's disk, with their limits.
fn on_disk(pod: &Pod) -> impl Iterator<Item = (&Volume, Option<u64>)> {
    spec::spec(pod).volumes.iter().flatten().filter_map(|volume| {
        let source =
            volume.empty_dir.as_ref().filter(|source| source.medium.as_deref().is_none_or(str::is_empty))?;
        let limit =
            source.size_limit.as_ref().and_then(|limit| u64::try_from(quantity::whole(&limit.0)?).ok());
        Some((volume, limit.filter(|limit| *limit > 0)))
    })
}

pub fn shown(bytes: u64) -> Quantity {
    Quantity::new(i64::try_from(bytes).unwrap_or(i64::MAX), Format::BinarySi)
}

impl Meter<'_> {
    /// What the pod uses, and upstream's message if that exceeds a limit.
    pub fn read(&self, pod: &Pod, observed: &Observed) -> (Size, Option<String>) {
        let size = |path: &Path| disk::count(path, u64::MAX).unwrap_or_default();
        let (mut total, mut excess) = (Size::default(), None);
        for (volume, limit) in on_disk(pod) {
            let used = crate::volumes::path(&self.options.pod_dir(spec::uid(pod)), volume)
                .map(|path| size(&path))
                .unwrap_or_default();
            total = total.plus(used);
            if let Some(limit) = limit.filter(|limit| used.bytes > *limit) {
                excess = Some(format!(
                    "Usage of EmptyDir volume {:?} exceeds the limit \"{}\". ",
                    volume.name,
                    shown(limit)
                ));
            }
        }
        let logs = self.options.pod_log_dir(spec::namespace(pod), spec::name(pod), spec::uid(pod));
        for (_, container) in spec::containers(pod) {
            let written = observed.latest(&container.name).and_then(|latest| self.written.get(&latest.id));
            let used = size(&logs.join(&container.name)).plus(written.copied().unwrap_or_default());
            total = total.plus(used);
            let limit =
                resources::whole(container.resources.as_ref().and_then(|own| own.limits.as_ref()), RESOURCE);
            if let Some(limit) = limit.filter(|limit| used.bytes > *limit) {
                excess.get_or_insert(format!(
                    "Container {} exceeded its local ephemeral storage limit \"{}\". ",
                    container.name,
                    shown(limit)
                ));
            }
        }
        if let Some(limit) = limit(pod).filter(|limit| total.bytes > *limit) {
            excess.get_or_insert(format!(
                "Pod ephemeral local storage usage exceeds the total limit of containers {}. ",
                shown(limit)
            ));
        }
        (total, excess)
    }
}
