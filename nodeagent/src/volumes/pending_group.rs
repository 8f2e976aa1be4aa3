//! Applies `fsGroup` to a volume that counts as set up once it is mounted. A link in the directory of the pod notes the change
//! from before the mount until its end, so that it is repeated after a failure or a crash of the agent.

use k8s_openapi::api::core::v1::Pod;

use super::layout::{ClaimFact, ClaimFiles};
use super::{VolumeError, VolumeSetupContext, VolumeSetupRequest, ownership};
use crate::model::spec;

/// Notes that the volume which is about to be mounted needs the group of its pod.
pub(super) fn note(request: &VolumeSetupRequest<'_>) -> Result<(), VolumeError> {
    if spec::fs_group(request.pod).is_none() {
        return Ok(());
    }

    let files = ClaimFiles {
        pod_dir: request.context.pod_dir,
        name: &request.volume.name,
    };

    files.set(ClaimFact::PendingGroup, request.path)
}

/// Makes the noted change of a volume that is mounted, if there is one.
pub(super) async fn apply(context: VolumeSetupContext<'_>, pod: &Pod, name: &str) -> Result<(), VolumeError> {
    let files = ClaimFiles {
        pod_dir: context.pod_dir,
        name,
    };

    let Some(path) = files.get(ClaimFact::PendingGroup) else {
        return Ok(());
    };

    ownership::give_to_pod(&context.shared.recorder, &path, pod)
        .await
        .map_err(VolumeError::io("change the group of", &path))?;

    let link = files.file(ClaimFact::PendingGroup);
    std::fs::remove_file(&link).map_err(VolumeError::io("remove", &link))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use json_tree::json;

    use super::*;
    use crate::volumes::testing::{VolumeFixture, objects};

    #[tokio::test]
    async fn a_change_that_was_interrupted_is_made_once() {
        let fixture = VolumeFixture::new().await;
        let data = fixture.folder.path().join("data");
        std::fs::create_dir(&data).expect("a directory");

        let mut objects = objects(json!({"hostPath": {"path": data.to_str()}}));
        let group = data.metadata().expect("created").gid();
        objects["pod"]["spec"]["securityContext"] = json!({"fsGroup": group});

        let files = ClaimFiles {
            pod_dir: &fixture.shared.options.pod_dir("u"),
            name: "v",
        };

        // The agent has crashed after the mount.
        files.set(ClaimFact::PendingGroup, &data).expect("noted");

        for expected in [0o2770, 0o700] {
            std::fs::set_permissions(&data, Permissions::from_mode(0o700)).expect("changed");
            fixture.set_up(&objects).await.expect("set up");
            assert_eq!(data.metadata().expect("there").mode() & 0o7777, expected);
        }
    }
}
