//! persistentVolumeClaim and ephemeral: a persistent volume whose data outlives the pod.
//!
//! The scheduler or the author of the pod chose this node; the API server lets the agent read the claims of its pods and
//! the volumes that are bound to them. A directory of the node or of a file server is mounted into the pod's directory, where
//! [`layout`] says. A hostPath goes to the runtime as it is, like the hostPath of a pod.
//!
//! Upstream: `pkg/kubelet/volumemanager/populator`, `pkg/volume/local`.

use std::collections::BTreeSet;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use ::controller_runtime::ResourceType;
use api_objects::datasets::{Dataset, LOCK};
use api_objects::directories;
use api_objects::node_affinity::{NodeIdentity, NodeSelectorTerm};
use api_objects::tree::{list_at, str_at, strings_at};
use futures::future::BoxFuture;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume as Spec,
};
use serde::Deserialize as _;

use super::error::{ClaimError, ExpansionError, VolumeFailureKind};
use super::layout::{self, ClaimFact, ClaimFiles};
use super::{
    VolumeError, VolumePlugin, VolumeSetupRequest, csi, datasets, disk, empty_dir, expansion, flex, holders,
    host_path, labels, may_hang, mounts, nfs, ownership,
};
use crate::context::AgentContext;
use crate::model::spec;

/// The objects in the specification of a persistent volume that are not its source.
const NOT_SOURCES: [&str; 3] = ["nodeAffinity", "claimRef", "capacity"];

/// Annotation of a persistent volume: a group that the containers of its pods become members of.
const GROUP: &str = "pv.beta.kubernetes.io/gid";
/// The directory of a pod that has an empty directory named after each such group.
const GROUPS: &str = "volume-groups";

pub struct ClaimVolume;

impl VolumePlugin for ClaimVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()
    }

    fn directory(&self) -> &'static str {
        layout::LOCAL
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(set_up(request))
    }

    fn path(&self, pod_dir: &Path, volume: &Spec) -> PathBuf {
        ClaimFiles {
            pod_dir,
            name: &volume.name,
        }
        .path()
    }

    fn changes(&self) -> bool {
        true
    }

    fn is_read_only(&self, volume: &Spec) -> bool {
        volume
            .persistent_volume_claim
            .as_ref()
            .is_some_and(|source| source.read_only == Some(true))
    }
}

/// The groups that the persistent volumes of a pod give to its containers.
pub fn groups(pod_dir: &Path) -> Vec<i64> {
    let entries = std::fs::read_dir(pod_dir.join(GROUPS))
        .into_iter()
        .flatten()
        .flatten();

    let mut groups: Vec<i64> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();

    groups.sort_unstable();
    groups
}

/// The name by which the kubelet knows a volume of a pod: that of the PersistentVolume for a claim, otherwise its own.
pub fn source_name(pod_dir: &Path, volume: &str) -> PathBuf {
    ClaimFiles {
        pod_dir,
        name: volume,
    }
    .get(ClaimFact::Volume)
    .unwrap_or_else(|| volume.into())
}

/// The dataset of a built-in volume that a pod has as its volume of this name. Earlier versions have not recorded it.
pub fn place(pod_dir: &Path, volume: &str) -> Option<Dataset> {
    ClaimFiles {
        pod_dir,
        name: volume,
    }
    .place()
}

/// The uids of the pods that have a dataset of a built-in volume, whether or not their objects exist.
pub fn pods_with(shared: &AgentContext, place: &Dataset) -> std::io::Result<BTreeSet<String>> {
    let files = Path::new(directories::ROOT).join(place.files());
    layout::pods_with(&shared.options.pods_dir.join("pods"), place, &files)
}

async fn set_up(request: VolumeSetupRequest<'_>) -> Result<(), VolumeError> {
    let pod = request.pod;
    let files = files(&request);

    if files.is_mounted()? {
        holders::adopt(&request, &claim_name(pod, request.volume)).await?;

        return if request.is_update {
            expand_mounted(request).await
        } else {
            Ok(())
        };
    }

    files.convert()?;
    let (claim, volume) = bound_volume(&request).await?;
    let spec = &volume["spec"];
    let place = Dataset::of(&volume);

    // A volume of the default class counts as used, and must have its directory, when a pod that names it has run.
    if place.is_none() && !spec::needed_volumes(pod).any(|needed| needed.name == request.volume.name) {
        return Ok(());
    }

    if !files.is_linked() {
        check_kept(&claim)?;
        check_mode(&request, spec).and(check_node(request.context.shared, spec).await)?;
    }

    holders::acquire(&request, (&claim, &volume), |other| has_mounted(&request, other)).await?;

    if let Some(group) = directories::annotation(&volume, GROUP).and_then(|group| group.parse::<u32>().ok()) {
        empty_dir::directory(&files.pod_dir.join(GROUPS).join(group.to_string()))?;
    }

    if place.is_none()
        && (spec["local"].is_object() || spec["csi"].is_object() || disk::source(spec).is_some())
    {
        labels::permit(&request)?;
    }

    let name = str_at(&volume, "metadata.name");
    files.set(ClaimFact::Volume, name)?;

    match place {
        Some(place) => of_copy(request, &place).await,
        None if spec["csi"].is_object() || spec["volumeMode"] == "Block" => {
            linked(request, &claim, &volume).await
        }
        None if spec["hostPath"].is_object() => {
            let source = source(spec)?;
            host_path::check(&source)?;
            files.set(ClaimFact::HostPath, source.path)
        }
        None => {
            mounted(
                VolumeSetupRequest {
                    path: &mount_point(&request, &volume)?,
                    ..request
                },
                &claim,
                &volume,
            )
            .await
        }
    }
}

/// Sets up a volume of the built-in provisioner.
///
/// An operation locks the volume, and then asks the node which pods have the dataset. That question takes the lock of that
/// data, so either it finds the record of this pod, or the pod finds the volume locked.
async fn of_copy(request: VolumeSetupRequest<'_>, place: &Dataset) -> Result<(), VolumeError> {
    let files = files(&request);
    let lock = datasets::lock(request.context.shared, place).await;
    let (claim, volume) = bound_volume(&request).await?;
    check_dataset(&volume, place)?;
    check_node(request.context.shared, &volume["spec"]).await?;
    let path = &mount_point(&request, &volume)?;
    files.set(ClaimFact::Dataset, place.directory())?;

    // Another volume of the pod may have the same claim.
    if !files.is_mounted()? {
        let writer = (!only_reads(&request)).then_some(request.pod);

        if place.dataset_id.is_some() {
            expansion::await_ending_pods(&request, &lock, &volume, |other| has_mounted(&request, other))
                .await?;
        }

        let opened = lock.open_for_pod(&volume, writer).await?;
        labels::of_built_in(&request, &opened).await?;
        mount(&opened, path)?;

        if place.dataset_id.is_some() {
            mounts::restrict(path, &strings_at(&volume, "spec.mountOptions"))?;
        }
    }

    drop(lock);
    expansion::of_copy(VolumeSetupRequest { path, ..request }, &claim, &volume).await
}

/// Sets up a device, or a volume that a storage driver mounts.
async fn linked(request: VolumeSetupRequest<'_>, claim: &Value, volume: &Value) -> Result<(), VolumeError> {
    let files = files(&request);
    let spec = &volume["spec"];
    let name = str_at(volume, "metadata.name");

    // The link tells an expansion whether the pod has had the volume before.
    let request = VolumeSetupRequest {
        path: &files.file(ClaimFact::Link),
        ..request
    };

    let target = if spec["csi"].is_object() {
        csi::persistent(request, claim, volume).await?
    } else if disk::source(spec).is_some() {
        csi::acquire(request.context.shared, request.pod, name).await?;
        disk::connect(request, spec).await?
    } else {
        let source = source(spec)?;
        host_path::check(&source)?;
        std::fs::canonicalize(&source.path).map_err(VolumeError::io("open", Path::new(&source.path)))?
    };

    if spec["volumeMode"] == "Block" {
        files.set_device(&layout::plugin(spec), name, &target)?;
    } else {
        files.set(ClaimFact::Link, target)?;
    }

    expand_local(request, claim, volume).await
}

/// Mounts a volume on `request.path`, unless another volume of the pod with the same claim has done that.
async fn mounted(request: VolumeSetupRequest<'_>, claim: &Value, volume: &Value) -> Result<(), VolumeError> {
    let spec = &volume["spec"];
    let name = str_at(volume, "metadata.name");

    if spec["nfs"].is_object() {
        return nfs::mount(&spec["nfs"], strings_at(spec, "mountOptions"), request.path).await;
    }

    if spec["flexVolume"].is_object() {
        return flex::mount(request, &spec["flexVolume"], name).await;
    }

    if disk::source(spec).is_some() {
        csi::acquire(request.context.shared, request.pod, name).await?;
        return disk::mount(request, spec, only_reads(&request)).await;
    }

    of_node(request, spec).await?;
    expand_local(request, claim, volume).await
}

/// Mounts a volume of the type local.
async fn of_node(request: VolumeSetupRequest<'_>, spec: &Value) -> Result<(), VolumeError> {
    let source = source(spec)?;
    let is_read_only = only_reads(&request);
    let files = files(&request);
    let named = Path::new(&source.path);
    let has_file_system = may_hang(|| named.metadata()).is_ok_and(|file| file.file_type().is_block_device());

    if !has_file_system {
        host_path::check(&source)?;
    }

    let from = may_hang(|| std::fs::canonicalize(named)).map_err(VolumeError::io("open", named))?;
    files.set(ClaimFact::Source, &from)?;

    if files.is_mounted()? {
        return Ok(());
    }

    if has_file_system {
        return disk::mount_device(request, &from, (spec, &spec["local"]), is_read_only).await;
    }

    if !is_read_only {
        ownership::give_to_pod(&request.context.shared.recorder, &from, request.pod)
            .await
            .map_err(VolumeError::io("change the group of", &from))?;
    }

    mount(&from, request.path)?;
    mounts::restrict(request.path, &strings_at(spec, "mountOptions"))
}

/// Enlarges a volume of the node that is mounted, if its PersistentVolume has grown.
async fn expand_mounted(request: VolumeSetupRequest<'_>) -> Result<(), VolumeError> {
    let files = files(&request);
    let place = files.place().filter(|place| place.dataset_id.is_some());

    if place.is_none() && files.get(ClaimFact::Source).is_none() {
        return Ok(());
    }

    let (claim, volume) = bound_volume(&request).await?;

    match place {
        None => expand_local(request, &claim, &volume).await,
        Some(_) if place == Dataset::of(&volume) => expansion::of_copy(request, &claim, &volume).await,
        Some(_) => Ok(()),
    }
}

/// Enlarges the file system of a local device when its volume has grown. For a directory, only the claim changes.
async fn expand_local(
    request: VolumeSetupRequest<'_>,
    claim: &Value,
    volume: &Value,
) -> Result<(), VolumeError> {
    let source = &volume["spec"]["local"];

    if !source.is_object() || ClaimVolume.is_read_only(request.volume) {
        return Ok(());
    }

    let grow = |_| async move {
        let device = files(&request)
            .get(ClaimFact::Source)
            .filter(|source| !may_hang(|| source.is_dir()));

        let Some(device) = device else { return Ok(()) };
        let grown = disk::grow(&device, source, request.path).await;

        grown.map_err(|error| ExpansionError::Failed {
            kind: VolumeFailureKind::Final,
            message: error.to_string(),
        })
    };

    expansion::if_due(request, (claim, volume), grow).await
}

fn files<'a>(request: &VolumeSetupRequest<'a>) -> ClaimFiles<'a> {
    ClaimFiles {
        pod_dir: request.context.pod_dir,
        name: &request.volume.name,
    }
}

fn mount_point(request: &VolumeSetupRequest<'_>, volume: &Value) -> Result<PathBuf, VolumeError> {
    let plugin = layout::plugin(&volume["spec"]);
    let name = str_at(volume, "metadata.name");
    let mut own = spec::spec(request.pod).volumes.iter().flatten();

    let is_contested =
        plugin != layout::LOCAL && own.any(|own| own.name == name && layout::plugin(&json!(own)) == plugin);

    files(request).mount_point(&plugin, name, is_contested)
}

/// The volumes of a pod that have the claim of the request.
fn with_claim<'a>(
    request: &VolumeSetupRequest<'_>,
    pod: &'a Pod,
) -> impl Iterator<Item = &'a Spec> + use<'a> {
    let claim = claim_name(request.pod, request.volume);
    let volumes = spec::spec(pod).volumes.iter().flatten();
    volumes.filter(move |volume| ClaimVolume.matches(volume) && claim_name(pod, volume) == claim)
}

/// Volumes with the same claim share one mount, which is writable if one of them is.
fn only_reads(request: &VolumeSetupRequest<'_>) -> bool {
    with_claim(request, request.pod).all(|volume| ClaimVolume.is_read_only(volume))
}

/// Whether a pod of the same namespace has set up the claim of the request, and has not released it.
fn has_mounted(request: &VolumeSetupRequest<'_>, pod: &Pod) -> bool {
    let pod_dir = &request.context.shared.options.pod_dir(spec::uid(pod));

    with_claim(request, pod).any(|volume| {
        ClaimFiles {
            pod_dir,
            name: &volume.name,
        }
        .is_set_up()
    })
}

/// The claim and the volume that it is bound to.
async fn bound_volume(request: &VolumeSetupRequest<'_>) -> Result<(Value, Value), VolumeError> {
    let objects = &request.context.shared.objects;
    let pod = request.pod;
    let name = claim_name(request.pod, request.volume);

    let claim = objects
        .required(
            &ResourceType::of::<PersistentVolumeClaim>(),
            spec::namespace(pod),
            &name,
        )
        .await?;

    let phase = str_at(&claim, "status.phase");
    let unbound = ClaimError::NotBound { claim: name.clone() };

    if phase == "Lost" || str_at(&claim, "spec.volumeName").is_empty() {
        return Err(unbound.into());
    }

    if request.volume.ephemeral.is_some()
        && !list_at(&claim, "metadata.ownerReferences")
            .iter()
            .any(|owner| owner["uid"] == spec::uid(pod))
    {
        return Err(ClaimError::NotOwned { claim: name }.into());
    }

    let volume = objects
        .required(
            &ResourceType::of::<PersistentVolume>(),
            "",
            str_at(&claim, "spec.volumeName"),
        )
        .await?;

    // The references decide. The phase lags behind them after an undelete, and is outdated after a restore.
    match directories::claim_uid(&volume) {
        "" if phase == "Bound" => Ok((claim, volume)),
        uid if uid == str_at(&claim, "metadata.uid") => Ok((claim, volume)),
        _ => Err(unbound.into()),
    }
}

/// The claim of an ephemeral volume has a derived name.
pub fn claim_name(pod: &Pod, volume: &Spec) -> String {
    match &volume.persistent_volume_claim {
        Some(source) => source.claim_name.clone(),
        None => format!(
            "{}-{}",
            pod.metadata.name.as_deref().unwrap_or_default(),
            volume.name
        ),
    }
}

/// A claim that is being deleted stays for its pods only while it has the finalizer that protects it.
fn check_kept(claim: &Value) -> Result<(), ClaimError> {
    let is_protected = strings_at(claim, "metadata.finalizers").contains(&"kubernetes.io/pvc-protection");

    if is_protected || str_at(claim, "metadata.deletionTimestamp").is_empty() {
        return Ok(());
    }

    Err(ClaimError::Deleted {
        claim: str_at(claim, "metadata.name").to_owned(),
    })
}

/// A further pod gets a dataset only while its volume names it and no operation has stopped the pods of the volume.
fn check_dataset(volume: &Value, place: &Dataset) -> Result<(), ClaimError> {
    if let Some(operation) = directories::annotation(volume, LOCK) {
        return Err(ClaimError::Locked {
            operation: operation.to_owned(),
        });
    }

    if Dataset::of(volume).as_ref() == Some(place) {
        Ok(())
    } else {
        Err(ClaimError::Replaced)
    }
}

fn check_mode(request: &VolumeSetupRequest<'_>, volume: &Value) -> Result<(), VolumeError> {
    let name = &request.volume.name;
    let mode = str_at(volume, "volumeMode");

    let wrong = spec::containers(request.pod).find_map(|(_, container)| match mode {
        "Block" => container
            .volume_mounts
            .iter()
            .flatten()
            .any(|mount| mount.name == *name)
            .then_some("volumeMounts"),
        _ => container
            .volume_devices
            .iter()
            .flatten()
            .any(|device| device.name == *name)
            .then_some("volumeDevices"),
    });

    wrong.map_or(Ok(()), |field| {
        Err(ClaimError::WrongMode {
            volume: name.clone(),
            mode: mode.to_owned(),
            field,
        }
        .into())
    })
}

/// A pod that names its node was never checked by the scheduler. On a wrong node, it would start with an empty directory.
pub async fn check_node(shared: &AgentContext, volume: &Value) -> Result<(), VolumeError> {
    let terms = list_at(volume, "nodeAffinity.required.nodeSelectorTerms");

    if terms.is_empty() {
        return Ok(());
    }

    let node = shared
        .objects
        .required(&ResourceType::of::<Node>(), "", &shared.options.node_name)
        .await?;

    if terms.iter().any(|term| selects(term, &node)) {
        return Ok(());
    }

    Err(ClaimError::WrongNode.into())
}

/// Applies the shared matcher to a term and a node in JSON. A term that cannot be read selects no node.
fn selects(term: &Value, node: &Value) -> bool {
    let labels = json_tree::from_value(node["metadata"]["labels"].clone()).unwrap_or_default();

    let node = NodeIdentity {
        name: str_at(node, "metadata.name"),
        labels: &labels,
    };

    NodeSelectorTerm::deserialize(term).is_ok_and(|term| term.matches(node))
}

/// The directory, file or device on the node.
fn source(volume: &Value) -> Result<HostPathVolumeSource, ClaimError> {
    let mut fields = volume.as_object().into_iter().flatten();
    let found = fields.find(|(key, value)| value.is_object() && !NOT_SOURCES.contains(&key.as_str()));
    let (kind, source) = found.map_or(("unknown", volume), |(kind, source)| (kind.as_str(), source));

    let type_ = match kind {
        "local" if volume["volumeMode"] == "Block" => "BlockDevice",
        "local" => "Directory",
        "hostPath" => str_at(source, "type"),
        _ => {
            return Err(ClaimError::UnsupportedType {
                kind: kind.to_owned(),
            });
        }
    };

    Ok(HostPathVolumeSource {
        path: str_at(source, "path").to_owned(),
        type_: Some(type_.to_owned()),
    })
}

fn mount(from: &Path, path: &Path) -> Result<(), VolumeError> {
    let opened = may_hang(|| std::fs::File::open(from)).map_err(VolumeError::io("open", from))?;
    empty_dir::directory(path)?;
    mounts::bind_fd(&opened.into(), path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::testing::{CLAIMS, VolumeFixture, objects};

    /// A term with only `matchFields` selected every node.
    #[test]
    fn a_volume_names_its_node_by_labels_or_by_name() {
        let node = json!({ "metadata": { "name": "a", "labels": { "rack": "a" } } });

        for (kind, key) in [("matchExpressions", "rack"), ("matchFields", "metadata.name")] {
            let term = |value: &str| json!({ kind: [{ "key": key, "operator": "In", "values": [value] }] });

            assert_eq!(
                [selects(&term("a"), &node), selects(&term("b"), &node)],
                [true, false],
                "{kind}"
            );
        }

        assert!(!selects(&json!({}), &node));
    }

    #[tokio::test]
    async fn the_claim_of_a_local_directory_grows_while_it_is_mounted() {
        let bench = VolumeFixture::new().await;
        let source = bench.folder.path();
        let pod_dir = bench.shared.options.pod_dir("u");

        // The first link stands for the mount.
        for record in [ClaimFact::HostPath, ClaimFact::Source] {
            ClaimFiles {
                pod_dir: &pod_dir,
                name: "v",
            }
            .set(record, source)
            .expect("a link");
        }

        let mut objects = objects(json!({ "local": { "path": source } }));
        objects["volume"]["spec"]["capacity"]["storage"] = "2".into();
        assert_eq!(bench.update(&objects).await, Ok(()));
        let claim = bench.api.get(&format!("{CLAIMS}/web-v")).expect("the claim");
        assert_eq!(claim["status"]["capacity"]["storage"], "2");
    }

    /// The pod has read the volume, and waits for the lock of the dataset while an operation changes the volume.
    #[tokio::test]
    async fn a_pod_gets_no_copy_that_was_locked_or_moved_while_it_waited() {
        let bench = VolumeFixture::new().await;
        let node = json!({ "metadata": { "name": "node-a", "labels": { directories::HOSTNAME: "a" } } });
        bench.api.put("/api/v1/nodes", node);
        let [first, second] = ["pvc-test_a", "pvc-test_b"].map(|name| Dataset::parse(name).expect("valid"));
        let mut objects = objects(json!({}));
        objects["claim"]["spec"]["volumeName"] = "pvc-test".into();
        objects["volume"]["metadata"] = json!({ "name": "pvc-test", "annotations": { directories::PROVISIONED_BY: directories::PROVISIONER } });
        first.assign(&mut objects["volume"], "a");
        let mut locked = objects["volume"].clone();
        let mut replaced = objects["volume"].clone();
        let mut moved = objects["volume"].clone();
        locked["metadata"]["annotations"][LOCK] = "move-1".into();
        second.assign(&mut replaced, "a");
        first.assign(&mut moved, "b");

        for (changed, expected) in [
            (locked, "operation move-1"),
            (replaced, "just been"),
            (moved, "another node"),
        ] {
            let files = ClaimFiles {
                pod_dir: &bench.shared.options.pod_dir("u"),
                name: "v",
            };

            let lock = datasets::lock(&bench.shared, &first).await;

            let operation = async {
                while files.get(ClaimFact::Volume).is_none() {
                    tokio::task::yield_now().await;
                }

                bench.api.put("/api/v1/persistentvolumes", changed);
                drop(lock);
            };

            let (result, ()) = tokio::join!(bench.set_up(&objects), operation);

            assert!(
                result.as_ref().is_err_and(|text| text.contains(expected)),
                "{result:?}"
            );

            assert_eq!(pods_with(&bench.shared, &first).expect("readable").len(), 0);
            std::fs::remove_file(files.file(ClaimFact::Volume)).expect("removed");
        }
    }

    #[tokio::test]
    async fn a_block_volume_has_a_link_with_the_name_of_its_volume() {
        let bench = VolumeFixture::new().await;
        let mut objects = objects(json!({ "hostPath": { "path": "/dev/null" } }));
        objects["volume"]["spec"]["volumeMode"] = "Block".into();

        objects["pod"]["spec"]["containers"] =
            json!([{ "name": "a", "volumeDevices": [{ "name": "v", "devicePath": "/v" }] }]);

        assert_eq!(bench.set_up(&objects).await, Ok(()));

        let link = bench
            .shared
            .options
            .pod_dir("u")
            .join("volumeDevices/kubernetes.io~local-volume/disk");

        assert_eq!(link.read_link().expect("a link"), Path::new("/dev/null"));

        crate::volumes::tear_down(&bench.shared, "u")
            .await
            .expect("released");

        assert!(!link.is_symlink());
    }

    #[test]
    fn directories_of_the_node_are_supported() {
        let check = |tree: json_tree::Value, expect: &str| {
            let result = match source(&tree) {
                Ok(source) => format!("{} {}", source.path, source.type_.unwrap()),
                Err(error) => error.to_string(),
            };

            assert_eq!(result, expect);
        };

        check(json!({ "local": { "path": "/a" } }), "/a Directory");

        check(
            json!({ "local": { "path": "/a" }, "volumeMode": "Block" }),
            "/a BlockDevice",
        );

        check(json!({ "hostPath": { "path": "/b", "type": "File" } }), "/b File");

        check(
            json!({ "glusterfs": { "path": "b" }, "nodeAffinity": {} }),
            "persistent volumes of type glusterfs are not supported by this node",
        );
    }

    #[test]
    fn a_claim_that_is_being_deleted_needs_its_finalizer() {
        let is_kept = |time: Option<&str>, finalizer: &str| {
            check_kept(&json!({ "metadata": { "deletionTimestamp": time, "finalizers": [finalizer] } }))
                .is_ok()
        };

        let deleted = Some("2026-01-01T00:00:00Z");
        assert!(is_kept(None, "other") && is_kept(deleted, "kubernetes.io/pvc-protection"));
        assert!(!is_kept(deleted, "other"));
    }

    #[tokio::test]
    async fn a_claim_is_refused_unless_it_is_bound_and_fits_the_pod() {
        let bench = VolumeFixture::new().await;
        let absent = bench.folder.path().join("absent");
        let file = bench.folder.path().join("file");
        std::fs::write(&file, "").expect("a file");
        let ephemeral = json!({ "name": "v", "ephemeral": {} });
        let device = json!([{ "name": "a", "volumeDevices": [{ "name": "v", "devicePath": "/v" }] }]);
        let owners = |uid: &str| json!([{ "uid": uid }]);

        let cases = [
            (vec![], ""),
            (vec![("claim.spec.volumeName", json!(""))], "is not bound"),
            (vec![("claim.status.phase", json!("Lost"))], "is not bound"),
            (vec![("volume.spec.claimRef.uid", json!("other"))], "is not bound"),
            (
                vec![("pod.spec.containers", device)],
                "has volumeMode Filesystem, but is specified in volumeDevices",
            ),
            (
                vec![
                    ("pod.spec.volumes", json!([ephemeral])),
                    ("claim.metadata.ownerReferences", owners("x")),
                ],
                "was not created for this pod",
            ),
            (
                vec![
                    ("pod.spec.volumes", json!([ephemeral])),
                    ("claim.metadata.ownerReferences", owners("u")),
                ],
                "",
            ),
            (
                vec![
                    ("volume.spec.hostPath", Value::Null),
                    ("volume.spec.local.path", json!(absent)),
                ],
                "is not a directory",
            ),
            (
                vec![
                    ("volume.spec.hostPath", Value::Null),
                    ("volume.spec.local.path", json!(file)),
                ],
                "is not a directory",
            ),
        ];

        for (changes, expected) in cases {
            let mut objects = objects(json!({ "hostPath": { "path": bench.folder.path() } }));

            changes
                .iter()
                .for_each(|(path, value)| api_objects::tree::set(&mut objects, path, value.clone()));

            let refusal = bench.set_up(&objects).await.err().unwrap_or_default();

            assert!(
                refusal.ends_with(expected) && refusal.is_empty() == expected.is_empty(),
                "{changes:?}: {refusal}"
            );

            layout::release(&bench.shared.options.pod_dir("u")).expect("released");
        }

        assert!(!absent.exists());
    }

    #[tokio::test]
    async fn a_claim_that_no_container_mounts_is_set_up_when_one_does() {
        let bench = VolumeFixture::new().await;
        let mut objects = objects(json!({ "hostPath": { "path": bench.folder.path() } }));
        let mounts = objects["pod"]["spec"]["containers"][0]["volumeMounts"].take();
        let link = bench.shared.options.pod_dir("u").join("host-paths/v");
        assert_eq!((bench.set_up(&objects).await, link.exists()), (Ok(()), false));
        objects["pod"]["spec"]["ephemeralContainers"] = json!([{ "name": "b", "volumeMounts": mounts }]);
        assert_eq!((bench.set_up(&objects).await, link.exists()), (Ok(()), true));
    }
}
