//! Pauses with the runtime in memory, and plain files in place of cgroups.

use std::path::PathBuf;

use json_tree::{Value, json};
use proto::cri as api;
use tokio::sync::watch;
use volume_data::frames::VolumeFrame;
use volume_data::volume_commands::{ControlMessage, VolumeCommand, VolumeCommandOutcome};

use super::*;
use crate::cgroups::{CgroupDriver, Cgroups};
use crate::container::{NODE_LABEL, labels};
use crate::host::facts::HostFacts;
use crate::pod_table::{DesiredPod, PodTableEntry};
use crate::runtime::ContainerRuntime as _;
use crate::volume_commands::relay::{self, PauseOwner};
use crate::volume_commands::stream;
use crate::volumes::testing::VolumeFixture;

/// The running pod `default/web` with the uid `u` and a dataset.
struct Rig {
    bench: VolumeFixture,
    subject: PauseTarget,
    /// The file that controls its freezer.
    switch: PathBuf,
}

impl Rig {
    async fn new(is_v2: bool, annotations: Value) -> Rig {
        let mut bench = VolumeFixture::new().await;
        let mount = bench.folder.path().join("cgroup");

        let (driver, files) = if is_v2 {
            let pod = "kubepods.slice/kubepods-podu.slice";

            let files = [
                (format!("{pod}/cgroup.freeze"), "0"),
                (format!("{pod}/cgroup.events"), "frozen 1"),
            ];

            (
                CgroupDriver::Systemd,
                [&files[..], &[("cgroup.controllers".to_owned(), "")]].concat(),
            )
        } else {
            let state = "freezer/kubepods/besteffort/podu/freezer.state".to_owned();

            (
                CgroupDriver::Cgroupfs,
                vec![(state, "THAWED"), ("freezer/cgroup.procs".to_owned(), "")],
            )
        };

        for (file, text) in &files {
            std::fs::create_dir_all(mount.join(file).parent().unwrap()).unwrap();
            std::fs::write(mount.join(file), text).unwrap();
        }

        let config =
            HostFacts::default().cgroup_config(&crate::AgentOptions::new("n", [192, 0, 2, 1].into()));

        Arc::get_mut(&mut bench.shared).unwrap().cgroups = Arc::new(Cgroups::below(&mount, config, driver));

        let labels = [
            (NODE_LABEL, "node-a"),
            (labels::POD_UID, "u"),
            (labels::CONTAINER_NAME, "a"),
        ];

        let container = api::ContainerConfig {
            metadata: Some(api::ContainerMetadata {
                name: "a".into(),
                attempt: 0,
            }),
            labels: labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..Default::default()
        };

        let id = bench
            .runtime
            .create_container(String::new(), container, Default::default())
            .await
            .unwrap();

        bench.runtime.start_container(id).await.unwrap();
        bench.runtime.take_calls();

        let metadata =
            json!({ "name": "web", "namespace": "default", "uid": "u", "annotations": annotations });

        let pod = json!({ "metadata": metadata, "spec": { "containers": [{ "name": "a" }] } });
        let pod = Arc::new(json_tree::from_value(pod).unwrap());

        let desired = DesiredPod {
            pod,
            object: None,
            removed: false,
            refused: None,
            deferred: None,
            ending: None,
        };

        let entry = PodTableEntry {
            desired: watch::Sender::new(desired),
            observation: watch::channel(Default::default()).1,
        };

        let pods = PodTable::default();
        pods.entries.write().unwrap().insert("u".into(), entry);
        pods.is_listed.send_replace(true);
        let places = vec![bench.give_dataset("u", "pvc-a_first")];

        let subject = PauseTarget {
            shared: Arc::clone(&bench.shared),
            pods,
            places,
        };

        Rig {
            bench,
            subject,
            switch: mount.join(&files[0].0),
        }
    }

    async fn pause(&self) -> VolumePause {
        VolumePause::new(self.subject.clone()).await.unwrap()
    }

    /// The state of the freezer, whether probes are suspended, and the commands since the last call.
    fn state(&self) -> String {
        let freezer = std::fs::read_to_string(&self.switch).unwrap();
        let calls = self.bench.runtime.take_calls();
        let commands = calls.join(",").replace("exec in a: ", "");

        format!(
            "{} {} [{commands}]",
            freezer.trim(),
            self.bench.shared.pauses.is_locked("u")
        )
    }
}

fn with_hooks(pre: &str, on_error: &str, post: &str) -> Value {
    json!({
        "pre.hook.backup.velero.io/command": pre,
        "pre.hook.backup.velero.io/on-error": on_error,
        "post.hook.backup.velero.io/command": post,
    })
}

#[tokio::test]
async fn a_pod_is_frozen_between_its_hooks_and_no_other_gets_its_volume() {
    for (is_v2, frozen, thawed) in [(false, "FROZEN", "THAWED"), (true, "1", "0")] {
        let rig = Rig::new(is_v2, with_hooks("before", "", "after")).await;
        let mut pause = rig.pause().await;
        assert!(pause.expects_hook());
        pause.begin().await.unwrap();
        assert_eq!(rig.state(), format!("{frozen} true [before]"));
        let mut mounting = Box::pin(datasets::lock(&rig.bench.shared, &rig.subject.places[0]));
        assert!(futures::poll!(&mut mounting).is_pending());
        assert_eq!(pause.end().await.unwrap().warnings, [""; 0]);
        assert_eq!(rig.state(), format!("{thawed} false [after]"));
        assert_eq!(rig.bench.shared.state.get::<BackupHook>("u").unwrap(), None);
        mounting.await;
    }
}

#[tokio::test]
async fn a_failed_hook_is_a_warning_unless_it_is_required_and_the_post_hook_always_runs() {
    let rig = Rig::new(false, with_hooks("false", "Continue", "hang")).await;
    let mut pause = rig.pause().await;
    pause.begin().await.unwrap();
    let pre = "the pre hook of the pod default/web failed: its command exited with 1 and printed \"\"";
    let post = "the post hook of the pod default/web failed: its command has not ended within 30 s";
    assert_eq!(pause.end().await.unwrap().warnings, [pre, post]);

    let rig = Rig::new(false, with_hooks("false", "Fail", "after")).await;
    let error = rig.pause().await.begin().await.unwrap_err().to_string();
    assert!(error.starts_with(pre), "{error}");
    assert_eq!(rig.state(), "THAWED false [false,after]");
}

#[tokio::test]
async fn a_pause_fails_without_a_freezer_and_if_the_pod_was_thawed_early() {
    let rig = Rig::new(false, json!({})).await;
    let mut pause = rig.pause().await;
    pause.begin().await.unwrap();
    std::fs::write(&rig.switch, "THAWED").unwrap();

    assert!(matches!(
        pause.end().await,
        Err(VolumeCommandError::PauseEnded(_))
    ));

    std::fs::remove_file(&rig.switch).unwrap();

    assert!(matches!(
        rig.pause().await.begin().await,
        Err(VolumeCommandError::NoFreezer { .. })
    ));
}

#[tokio::test]
async fn a_pod_that_does_not_stop_is_thawed_and_one_that_is_not_released_too() {
    let rig = Rig::new(true, json!({})).await;
    tokio::time::pause();
    let mut pause = rig.pause().await;
    pause.begin().await.unwrap();
    rig.bench.shared.pauses.unlocked("u").await;

    // The shell may be writing the same value.
    assert!(!rig.state().starts_with('1'));

    assert!(matches!(
        pause.end().await,
        Err(VolumeCommandError::PauseEnded(_))
    ));

    std::fs::write(rig.switch.with_file_name("cgroup.events"), "frozen 0").unwrap();

    assert!(matches!(
        rig.pause().await.begin().await,
        Err(VolumeCommandError::NotFrozen { .. })
    ));

    assert!(!rig.state().starts_with('1'));
}

#[tokio::test]
async fn the_shell_thaws_the_pods_of_a_dead_agent_and_the_next_agent_runs_their_hooks() {
    let rig = Rig::new(false, with_hooks("before", "", "after")).await;
    let shared = &rig.bench.shared;
    let freezer = shared.cgroups.freezer("u");
    let _guard = shared.locks.lock("u").await;

    let members = [PausedPod {
        uid: "u".into(),
        pod: None,
        freezer,
        is_prepared: false,
        post: None,
        _guard,
    }];

    let mut frozen = FreezeGuard::watch(&members).unwrap().unwrap();
    freeze(&members, &mut Vec::new()).await.unwrap();
    frozen.freezers.clear();

    // The end of the agent closes the input of the shell in the same way.
    frozen.watchdog.wait().await.unwrap();
    assert_eq!(rig.state(), "THAWED false []");

    std::fs::write(&rig.switch, "FROZEN").unwrap();

    shared
        .state
        .put(
            "u",
            BackupHook::post(&rig.subject.pods.get("u").unwrap()).as_ref(),
        )
        .await
        .unwrap();

    recover(shared).await;
    assert_eq!(rig.state(), "THAWED false [after]");
    recover(shared).await;
    assert_eq!(rig.state(), "THAWED false []");
}

#[tokio::test]
async fn the_node_answers_the_worker_and_ends_the_pause_when_the_server_is_gone() {
    let rig = Rig::new(false, with_hooks("before", "", "after")).await;
    let (mut server, node) = tokio::io::duplex(1024);
    let (mut worker, pipes) = tokio::io::duplex(1024);
    let mut pause = rig.pause().await;
    let (mut output, mut input) = tokio::io::split(pipes);

    let work = |_, mut link: stream::CommandStream| async move {
        let lost = link.lost.clone();

        lost.run_until_cancelled(relay::run(
            &mut link,
            (&mut input, &mut output),
            PauseOwner::Node(&mut pause),
        ))
        .await;

        pause.end().await.map(|_| VolumeCommandOutcome::default())
    };

    let others = async {
        let data = VolumeFrame::Data(vec![1].into());
        let command = ControlMessage::Order(VolumeCommand::Backup(Vec::new()));

        for frame in [
            VolumeFrame::Control(command),
            VolumeFrame::Control(ControlMessage::Alive),
            data.clone(),
        ] {
            frame.write(&mut server).await.unwrap();
        }

        assert_eq!(VolumeFrame::read(&mut worker).await.unwrap(), Some(data));

        VolumeFrame::Control(ControlMessage::Hold)
            .write(&mut worker)
            .await
            .unwrap();

        assert_eq!(
            VolumeFrame::read(&mut worker).await.unwrap(),
            Some(VolumeFrame::Control(ControlMessage::Held))
        );

        assert_eq!(rig.state(), "FROZEN true [before]");
        drop(server);
    };

    tokio::join!(stream::serve(node, CancellationToken::new(), work), others);
    assert_eq!(rig.state(), "THAWED false [after]");
}
