//! The agent with its default options on a machine that systemd has booted, with cgroup v2 and containerd's systemd driver.
//! `tests/vm/run-program --systemd` creates such a machine.

use std::path::Path;
use std::process::Command;

use json_tree::{Value, json};
use nodeagent::AgentOptions;
use tokio_util::sync::CancellationToken;

use crate::api::Api;
use crate::story::{PODS, condition, eventually, exec};
use crate::{image, resize};

/// The directory of containerd's socket.
const RUNTIME: &str = "/run/containerd";
const ROOT: &str = "/sys/fs/cgroup/kubepods.slice";

fn pod(name: &str, resources: &Value) -> Value {
    json!({"metadata": {"name": name, "uid": format!("{name}-1")}, "spec": {
        "nodeName": "node-a", "hostNetwork": true, "terminationGracePeriodSeconds": 1, "containers": [
            {"name": "c", "image": "docker.io/library/box:1", "command": ["sleep", "1000"], "resources": resources}]}})
}

pub fn run() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");

    runtime.block_on(async {
        image::write(Path::new("/run/box.tar"), "docker.io/library/box:1", &["/bin/sh"]).expect("an image");

        let import = Command::new("ctr")
            .args(["-n", "k8s.io", "images", "import", "/run/box.tar"])
            .status();

        assert!(
            import.is_ok_and(|status| status.success()),
            "the image cannot be imported"
        );

        let api = Api::new();
        let stop = CancellationToken::new();
        let mut options = AgentOptions::new("node-a", [127, 0, 0, 1].into());
        options.kubelet = options.kubelet.on_shared_disk();
        options.pod_cidrs = vec!["10.244.1.0/24".into()];
        options.kubelet.pod_pids_limit = 100;
        std::fs::write("/proc/sys/vm/nr_hugepages", "3").expect("the machine has huge pages");

        let agent = tokio::spawn(nodeagent::run(
            api.client(),
            options,
            crate::rules::POD_RULES,
            stop.clone(),
        ));

        classes(&api).await;
        huge_pages(&api).await;
        resize::resize(&api, Path::new(RUNTIME)).await;
        stop.cancel();
        agent.await.expect("no panic").expect("the agent runs");
    });
}

/// Runs one pod of each class.
async fn classes(api: &Api) {
    let both = json!({"cpu": "500m", "memory": "32Mi"});

    // The name of the pod, its resources, its slice, its weight, and its OOM score.
    let all = [
        (
            "guaranteed",
            json!({"requests": both, "limits": both}),
            "kubepods-podguaranteed_1.slice",
            20,
            "-997\n",
        ),
        (
            "burstable",
            json!({"requests": {"cpu": "250m"}}),
            "kubepods-burstable.slice/kubepods-burstable-podburstable_1.slice",
            10,
            "999\n",
        ),
        (
            "besteffort",
            json!({}),
            "kubepods-besteffort.slice/kubepods-besteffort-podbesteffort_1.slice",
            1,
            "1000\n",
        ),
    ];

    for (name, resources, ..) in &all {
        api.put(PODS, pod(name, resources));
    }

    for (name, _, slice, weight, score) in &all {
        let pod = eventually(api, &format!("{PODS}/{name}"), "the pod is ready", |pod| {
            (condition(pod, "Ready") == Some("True")).then(|| pod.clone())
        })
        .await;

        let id = pod["status"]["containerStatuses"][0]["containerID"]
            .as_str()
            .expect("an id");

        let id = id.strip_prefix("containerd://").expect("an id of containerd");

        assert_eq!(
            read(&format!("{slice}/cpu.weight")),
            format!("{weight}\n"),
            "{name}"
        );

        assert_ne!(
            read(&format!("{slice}/cri-containerd-{id}.scope/cgroup.procs")),
            "",
            "{name}"
        );

        assert_eq!(
            exec(Path::new(RUNTIME), id, &["cat", "/proc/self/oom_score_adj"]).await,
            *score,
            "{name}"
        );

        let link = format!("/var/log/containers/{name}_default_c-{id}.log");
        assert!(Path::new(&link).exists(), "log collectors find {link}");
    }

    assert_eq!(read("kubepods-burstable.slice/cpu.weight"), "10\n");
    assert_eq!(read("kubepods-besteffort.slice/cpu.weight"), "1\n");

    for (name, _, slice, ..) in &all {
        api.delete(&format!("{PODS}/{name}"), 1);

        eventually(api, &format!("{PODS}/{name}"), "the pod is deleted", |pod| {
            pod.is_null().then_some(())
        })
        .await;

        assert!(!Path::new(ROOT).join(slice).exists(), "{slice} is left");
    }

    assert_eq!(read("kubepods-burstable.slice/cpu.weight"), "1\n");
}

/// The kernel gives a pod the two pages that it requests, and refuses the third one of the node.
async fn huge_pages(api: &Api) {
    let limits = json!({"memory": "32Mi", "hugepages-2Mi": "4Mi"});
    let mut pod = pod("huge", &json!({"requests": limits, "limits": limits}));
    pod["spec"]["volumes"] = json!([{"name": "pages", "emptyDir": {"medium": "HugePages"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "pages", "mountPath": "/pages"}]);
    api.put(PODS, pod);

    let id = eventually(api, &format!("{PODS}/huge"), "the pod is ready", |pod| {
        let id = pod["status"]["containerStatuses"][0]["containerID"]
            .as_str()?
            .strip_prefix("containerd://")?;

        (condition(pod, "Ready") == Some("True")).then(|| id.to_owned())
    })
    .await;

    let script = "for page in 1 2 3; do busybox fallocate -l 2097152 /pages/$page 2>/dev/null && echo $page; done; true";

    assert_eq!(
        exec(Path::new(RUNTIME), &id, &["sh", "-c", script]).await,
        "1\n2\n"
    );

    assert_eq!(read("hugetlb.2MB.max"), format!("{}\n", 6 << 20));

    assert_eq!(
        read("kubepods-burstable.slice/kubepods-burstable-podhuge_1.slice/pids.max"),
        "100\n"
    );

    api.delete(&format!("{PODS}/huge"), 1);

    eventually(api, &format!("{PODS}/huge"), "the pod is deleted", |pod| {
        pod.is_null().then_some(())
    })
    .await;
}

fn read(file: &str) -> String {
    std::fs::read_to_string(Path::new(ROOT).join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}
