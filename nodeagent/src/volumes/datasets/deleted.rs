//! Removes the data of deleted volumes, and retired data. The agent reads the volume first, and without an answer it keeps
//! the data.

use std::path::Path;
use std::{fs, io};

use ::controller_runtime::{PatchKind, ResourceType, failure};
use api_objects::datasets::Dataset;
use api_objects::directories::{self as rules, KEPT, ROOT};
use api_objects::kept;
use controller_runtime::ObjectPath;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};

pub use super::root::DeletedVolume;
use super::root::VolumeRoot;
use super::shares::{ListShare, order_of_listing, order_of_removal};
use super::{changed, volume_file};
use crate::context::AgentContext;
use crate::request::{SHORT, within};
use crate::usage::disk;

/// The file in the directory of a dataset that names the namespace of its claim.
const NAMESPACE: &str = "namespace";

/// The state of the PersistentVolume whose data was set aside.
#[derive(Debug, PartialEq, Eq)]
pub enum VolumeObjectState {
    /// No volume can get the data.
    Gone,
    /// The controller has not deleted it yet.
    Terminating,
    /// The volume was spared, undeleted or restored, and has its data again.
    Restored,
}

/// The deleted and retired data, the oldest first.
pub async fn all() -> io::Result<Vec<DeletedVolume>> {
    on_disk(|root| root.deleted()).await
}

/// The same with the data that a worker is reading.
pub async fn all_with_borrowed() -> io::Result<Vec<DeletedVolume>> {
    on_disk(|root| Ok(root.kept()?.into_iter().map(|(one, _)| one).collect())).await
}

/// The datasets that are neither deleted nor retired.
pub async fn present() -> io::Result<Vec<Dataset>> {
    on_disk(|root| root.places()).await
}

/// The space that a deleted dataset takes. Blocks, and reads all directories of one without a volume file.
pub fn bytes(deleted: &DeletedVolume) -> u64 {
    let path = Path::new(ROOT).join(deleted.file());

    match deleted
        .place
        .dataset_id
        .as_ref()
        .and_then(|_| volume_file::extent(&path))
    {
        Some((_, allocated)) => allocated,
        None => {
            disk::count(&path, u64::MAX)
                .unwrap_or_else(|(counted, _)| counted)
                .bytes
        }
    }
}

/// Removes deleted data as long as the disk with the volumes is short of space. Each time, the namespace that keeps the most
/// loses its oldest, so that the deletions of one tenant displace its own data first.
pub async fn make_room(
    shared: &AgentContext,
    reason: &str,
    is_short: impl Fn(&Path) -> bool,
) -> io::Result<()> {
    if !is_short(Path::new(ROOT)) {
        return Ok(());
    }

    let measured = on_disk(|root| {
        let measure = |one: DeletedVolume| (namespace(root, &one, &one.file()), bytes(&one), one);
        Ok(root.deleted()?.into_iter().map(measure).collect())
    });

    let mut result = Ok(());

    for deleted in order_of_removal(measured.await?) {
        if !is_short(Path::new(ROOT)) {
            break;
        }

        result = result.and(match object_state(shared, &deleted).await {
            Ok(VolumeObjectState::Gone) => remove(shared, deleted, reason).await,
            other => other.map(drop),
        });
    }

    result
}

/// Records in the directory of a dataset whose data it has. A failure only makes it count with the data of no namespace.
pub(super) fn note_namespace(directory: &Path, namespace: &str) {
    let file = directory.join(NAMESPACE);

    if fs::read_to_string(&file).ok().as_deref() != Some(namespace) {
        let _ = fs::write(file, namespace);
    }
}

/// Empty if it is unknown. The directory of a volume of the type hostPath has only the files of its pods.
fn namespace(root: VolumeRoot<'_>, deleted: &DeletedVolume, file: &str) -> String {
    let read = |_| fs::read_to_string(root.0.join(file).join(NAMESPACE)).ok();
    deleted
        .place
        .dataset_id
        .as_ref()
        .and_then(read)
        .unwrap_or_default()
}

/// Reads the volume of deleted data, and gives it the data back if it has been spared, undeleted or restored.
pub async fn object_state(shared: &AgentContext, deleted: &DeletedVolume) -> io::Result<VolumeObjectState> {
    let volume = volume(shared, &deleted.place.volume).await?;
    let state = judge(deleted, volume.as_ref(), &shared.options.node_name);

    if let (VolumeObjectState::Restored, Some(volume)) = (&state, volume) {
        let name = deleted.place.directory();
        on_disk(move |root| root.take_back(&name, &volume)).await?;
    }

    Ok(state)
}

fn judge(deleted: &DeletedVolume, volume: Option<&Value>, node: &str) -> VolumeObjectState {
    // A volume whose source is not understood may still need the data.
    let names_it = |volume: &Value| Dataset::of(volume).is_none_or(|named| named == deleted.place);

    match volume.filter(|volume| names_it(volume) && deleted.may_go_to(volume)) {
        None => VolumeObjectState::Gone,
        Some(volume) if rules::is_released(volume, node) => VolumeObjectState::Terminating,
        Some(_) => VolumeObjectState::Restored,
    }
}

pub async fn remove(shared: &AgentContext, deleted: DeletedVolume, reason: &str) -> io::Result<()> {
    tracing::info!(
        volume = deleted.place.directory(),
        reason,
        "removing the data of a deleted volume"
    );

    on_disk(move |root| root.remove(&deleted.file())).await?;
    report(shared).await
}

/// Tells the cluster which data the node keeps.
pub async fn report(shared: &AgentContext) -> io::Result<()> {
    patch_node(
        shared,
        json!({ "annotations": { KEPT: listing().await?, kept::DATASETS: kept_datasets().await? } }),
    )
    .await
}

/// Reads a PersistentVolume. `None` only if the server confirms that it does not exist.
pub async fn volume(shared: &AgentContext, name: &str) -> io::Result<Option<Value>> {
    match within(
        SHORT,
        shared
            .objects
            .client()
            .get(&ResourceType::of::<PersistentVolume>(), "", name),
    )
    .await
    {
        Err(error) if failure::is_not_found(&error) && !failure::is_unserved(&error) => Ok(None),
        read => read.map(Some).map_err(io::Error::other),
    }
}

/// The value of [`KEPT`].
pub async fn listing() -> io::Result<Option<String>> {
    let all = on_disk(in_order_of_listing).await?;

    let pairs = all
        .iter()
        .filter_map(|(one, _)| Some((one.place.volume.as_str(), one.owner.as_deref()?)));

    Ok(rules::listing(pairs))
}

/// The value of [`kept::DATASETS`].
pub async fn kept_datasets() -> io::Result<Option<String>> {
    on_disk(|root| {
        Ok(kept::listing(in_order_of_listing(root)?.iter().map(
            |(one, file)| (&one.place, changed::read(&root.0.join(file), one)),
        )))
    })
    .await
}

/// The result of [`VolumeRoot::kept`] for a list that may have no room for all.
fn in_order_of_listing(root: VolumeRoot<'_>) -> io::Result<Vec<(DeletedVolume, String)>> {
    let with_share = |(one, file): (DeletedVolume, String)| {
        let share = ListShare {
            namespace: namespace(root, &one, &file),
            is_replaced: one.owner.is_none(),
        };

        (share, (one, file))
    };

    Ok(order_of_listing(
        root.kept()?.into_iter().map(with_share).collect(),
    ))
}

/// Changes the metadata of the Node object.
pub async fn patch_node(shared: &AgentContext, metadata: Value) -> io::Result<()> {
    let path = ObjectPath::cluster(&shared.options.node_name);
    let patch = json!({ "metadata": metadata });
    let client = shared.objects.client();
    let nodes = ResourceType::of::<Node>();

    match within(SHORT, client.patch(&nodes, path, PatchKind::Merge, &patch)).await {
        // The watch delivers the newer object.
        Err(error) if failure::is_conflict(&error) || failure::is_not_found(&error) => Ok(()),
        result => result.map(drop).map_err(io::Error::other),
    }
}

pub(super) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce(VolumeRoot<'_>) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tasks::spawn_blocking(move || work(VolumeRoot(Path::new(ROOT)))).await?
}

#[cfg(test)]
mod tests {
    use api_objects::directories::{PROVISIONED_BY, PROVISIONER, RELEASED};

    use super::*;

    #[test]
    fn data_is_given_up_only_if_its_volume_is_gone_or_names_other_data() {
        let place = |name| Dataset::parse(name).unwrap();

        let naming = |name| {
            let mut volume = json!({
                "metadata": {"name": "pvc-a", "annotations": {PROVISIONED_BY: PROVISIONER}},
                "spec": {"claimRef": {"uid": "a"}, "persistentVolumeReclaimPolicy": "Delete"},
            });

            place(name).assign(&mut volume, "n");
            Some(volume)
        };

        let mut released = naming("pvc-a_first");
        released.as_mut().unwrap()["metadata"]["annotations"][RELEASED] = "n/a".into();

        for (owner, volume, expected) in [
            (None, None, VolumeObjectState::Gone),
            (None, naming("pvc-a_moved"), VolumeObjectState::Gone),
            (None, naming("pvc-a_first"), VolumeObjectState::Restored),
            (
                None,
                Some(json!({"metadata": {"name": "pvc-a"}})),
                VolumeObjectState::Restored,
            ),
            (Some("a"), naming("pvc-a_first"), VolumeObjectState::Restored),
            (Some("b"), naming("pvc-a_first"), VolumeObjectState::Gone),
            (Some("a"), naming("pvc-a"), VolumeObjectState::Gone),
            (Some("a"), released, VolumeObjectState::Terminating),
        ] {
            let deleted = DeletedVolume {
                since: 1,
                place: place("pvc-a_first"),
                owner: owner.map(str::to_owned),
            };

            assert_eq!(
                judge(&deleted, volume.as_ref(), "n"),
                expected,
                "{owner:?} {volume:?}"
            );
        }
    }
}
