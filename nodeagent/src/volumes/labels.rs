//! Which volumes the runtime relabels for a pod on a host with SELinux. The rules are upstream's. Relabelling changes
//! every file, so it never applies to paths of the node, to NFS, or to a volume of which nothing is known.
//!
//! The runtime gives a volume the categories of one pod, which locks out all others. Built-in volumes are often shared, by the
//! pods of a rollout or with a Job, so the agent gives them a label without categories instead.

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, SELinuxOptions, Volume as Spec};
use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};
use rustix::io::Errno;
use values::mountinfo;

use super::{VolumeError, VolumeSetupRequest};
use crate::model::spec;
use crate::tree::{self, WalkEntry, WalkVisitor};

const ATTRIBUTE: &str = "security.selinux";
/// What every container may read and write. The kernel returns it with the zero byte.
const SHARED: &[u8] = b"system_u:object_r:container_file_t:s0\0";

/// The volumes that the agent fills itself.
fn is_of_the_agent(volume: &Spec) -> bool {
    volume.empty_dir.is_some() || super::is_generated(volume)
}

/// Whether the runtime has to relabel a volume that is mounted at `path`. The host has SELinux.
pub fn is_wanted(pod_dir: &Path, volume: &Spec, path: &Path, is_read_only: bool) -> bool {
    let table = || std::fs::read(mountinfo::PATH).unwrap_or_default();

    let has_labels = || {
        !is_read_only
            && path
                .canonicalize()
                .is_ok_and(|path| takes_labels(&table(), &path))
    };

    is_of_the_agent(volume) || (is_permitted(pod_dir, volume) && has_labels())
}

fn is_permitted(pod_dir: &Path, volume: &Spec) -> bool {
    volume.csi.is_some() || volume.iscsi.is_some() || volume.fc.is_some() || marker(pod_dir, volume).exists()
}

/// Records that a persistent volume or a driver permits relabelling. The pod's object does not say it.
pub(super) fn permit(request: &VolumeSetupRequest<'_>) -> Result<(), VolumeError> {
    if !request.context.shared.options.has_selinux {
        return Ok(());
    }

    let file = marker(request.context.pod_dir, request.volume);
    std::fs::create_dir_all(&file).map_err(VolumeError::io("create", &file))
}

/// Labels the files of a built-in volume for a pod. One that names a level gets the volume for the pods of that level.
pub(super) async fn of_built_in(request: &VolumeSetupRequest<'_>, files: &Path) -> Result<(), VolumeError> {
    if !request.context.shared.options.has_selinux || names_level(request.pod) {
        return permit(request);
    }

    let own = files.to_owned();

    let shared = tasks::spawn_blocking(move || {
        if crate::selinux::knows_containers() {
            share(&own)
        } else {
            Ok(())
        }
    });

    shared
        .await
        .map_err(io::Error::from)
        .flatten()
        .map_err(VolumeError::io("set the SELinux context of", files))
}

fn names_level(pod: &Pod) -> bool {
    let of_pod = spec::spec(pod)
        .security_context
        .as_ref()
        .map(|context| &context.se_linux_options);

    let own = spec::containers(pod)
        .filter_map(|(_, container)| Some(&container.security_context.as_ref()?.se_linux_options));

    own.chain(of_pod)
        .flatten()
        .any(|SELinuxOptions { level, .. }| level.as_ref().is_some_and(|level| !level.is_empty()))
}

/// Looks at every file for each pod, as the runtime would. With Debian's policy, unlike RHEL's, a new file gets the categories of
/// the pod that creates it, so the label of the top directory says nothing about the others.
fn share(files: &Path) -> io::Result<()> {
    struct RelabelVisitor;

    impl WalkVisitor for RelabelVisitor {
        fn leave(&mut self, found: &WalkEntry<'_>) -> io::Result<()> {
            // The name of the top directory is absolute, and replaces the parent.
            let parent = PathBuf::from(format!("/proc/self/fd/{}", found.parent.as_raw_fd()));
            let path = parent.join(OsStr::from_bytes(found.name.to_bytes()));

            // Setting the same label would change the ctime, by which backups find changed files.
            let mut label = [0; 256];

            if lgetxattr(&path, ATTRIBUTE, &mut label).is_ok_and(|length| label[..length] == *SHARED) {
                return Ok(());
            }

            match lsetxattr(&path, ATTRIBUTE, SHARED, XattrFlags::empty()) {
                Ok(()) | Err(Errno::NOENT) => Ok(()),
                Err(error) => Err(error.into()),
            }
        }
    }

    tree::walk(files, &mut RelabelVisitor).or_else(|error| match Errno::from_io_error(&error) {
        // A file system with one fixed label.
        Some(Errno::NOTSUP) => Ok(()),
        _ => Err(error),
    })
}

fn marker(pod_dir: &Path, volume: &Spec) -> PathBuf {
    pod_dir.join("relabelled").join(&volume.name)
}

/// Whether the file system of a path stores labels and may be changed. One with the option `context` has a fixed label.
fn takes_labels(table: &[u8], path: &Path) -> bool {
    mountinfo::containing(table, path)
        .is_some_and(|mount| mount.has_option("seclabel") && !mount.has_option("ro"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_not_relabelled_until_its_volume_is_known() {
        let pod_dir = tempfile::tempdir().expect("a directory");

        let volume = |kind: &str| -> Spec {
            let source = json_tree::json!({"driver": "d", "claimName": "c", "path": "/", "server": "s"});
            json_tree::from_value(json_tree::json!({"name": kind, kind: source})).expect("a volume")
        };

        let kinds = ["csi", "fc", "hostPath", "nfs", "image", "persistentVolumeClaim"];
        let permitted = || kinds.map(|kind| is_permitted(pod_dir.path(), &volume(kind)));
        assert_eq!(permitted(), [true, true, false, false, false, false]);
        std::fs::create_dir_all(marker(pod_dir.path(), &volume(kinds[5]))).expect("a directory");
        assert_eq!(permitted(), [true, true, false, false, false, true]);
    }

    #[test]
    fn a_built_in_volume_gets_a_shared_label_and_no_link_is_followed() {
        let folder = tempfile::tempdir().expect("a directory");

        let [volume, file, outside] =
            ["volume", "volume/a/file", "outside"].map(|name| folder.path().join(name));

        std::fs::create_dir_all(volume.join("a")).expect("created");

        [&file, &outside]
            .into_iter()
            .for_each(|path| std::fs::write(path, "").expect("written"));

        std::os::unix::fs::symlink(&outside, volume.join("link")).expect("linked");

        if lsetxattr(
            &volume,
            ATTRIBUTE,
            b"system_u:object_r:container_file_t:s0:c1,c2\0",
            XattrFlags::empty(),
        )
        .is_err()
        {
            return skipped::report!("only root can set SELinux contexts");
        }

        share(&volume).expect("labelled");

        let is_shared = |path: &Path| {
            let mut label = [0; 256];
            lgetxattr(path, ATTRIBUTE, &mut label).is_ok_and(|length| label[..length] == *SHARED)
        };

        assert_eq!(
            [&volume, &file, &outside].map(|path| is_shared(path)),
            [true, true, false]
        );

        let of_creator = b"system_u:object_r:container_file_t:s0:c3,c4\0";
        lsetxattr(&file, ATTRIBUTE, of_creator, XattrFlags::empty()).expect("labelled");
        share(&volume).expect("labelled");
        assert!(is_shared(&file), "the next pod is locked out");
    }

    #[test]
    fn only_writable_file_systems_with_labels_are_relabelled() {
        let table = "1 0 8:1 / / rw,relatime shared:1 - xfs /dev/sda1 rw,seclabel\n\
                     2 1 0:5 / /v/cifs rw - cifs //s/d rw\n\
                     3 1 8:2 / /v/fixed rw - ext4 /dev/sdb rw,context=\"system_u:object_r:nfs_t:s0\"\n\
                     4 1 8:3 / /v/read\\040only ro - ext4 /dev/sdc rw,seclabel\n\
                     5 1 0:6 / /v/twice rw - fuse a rw\n\
                     6 5 8:4 / /v/twice rw - ext4 /dev/sdd rw,seclabel\n";

        let paths = [
            "/v/cifs2",
            "/v/cifs/below",
            "/v/fixed",
            "/v/read only",
            "/v/twice",
        ];

        assert_eq!(
            paths.map(|path| takes_labels(table.as_bytes(), Path::new(path))),
            [true, false, false, false, true]
        );
    }
}
