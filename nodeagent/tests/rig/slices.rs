//! The agent with its default options on a machine that systemd has booted, with cgroup v2 and containerd's systemd driver.
//! `tests/vm/run-program --systemd` creates such a machine.

use std::path::Path;
use std::process::Command;

use json_tree::{Value, json};
use nodeagent::{AgentOptions, KubeletConfiguration};
use tokio_util::sync::CancellationToken;

use crate::api::Api;
use crate::story::{PODS, condition, eventually, exec};
use crate::{image, resize};

/// The directory of containerd's socket.
const RUNTIME: &str = "/run/containerd";
const ROOT: &str = "/sys/fs/cgroup/kubepods.slice";

const SETTINGS: &str = "{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration,
    featureGates: {MemoryQoS: true}, memoryReservationPolicy: TieredReservation, memoryThrottlingFactor: 0.5,
    memorySwap: {swapBehavior: LimitedSwap}}";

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
        std::fs::write("/run/kubelet.yaml", SETTINGS).expect("written");
        let settings = KubeletConfiguration::read(Path::new("/run/kubelet.yaml"));
        options.kubelet = settings.expect("valid").on_shared_disk();
        swap_on();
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

fn swap_on() {
    let script =
        "echo 512M >/sys/block/zram0/disksize && busybox mkswap /dev/zram0 && busybox swapon /dev/zram0";
    let output = Command::new("sh").args(["-c", script]).output().expect("a shell");
    assert!(output.status.success(), "{output:?}");
}

/// Only the Burstable container may swap and is throttled. Its share is about a quarter of its request.
fn memory(name: &str, slice: &str, id: &str) {
    let scope = format!("{slice}/cri-containerd-{id}.scope");

    let (swap, high, protection) = match name {
        "guaranteed" => (0..1, "max\n", ["33554432\n", "0\n"]),
        "burstable" => (500_000..600_000, "33554432\n", ["0\n", "2097152\n"]),
        _ => (0..1, "max\n", ["0\n", "0\n"]),
    };

    let share: u64 = read(&format!("{scope}/memory.swap.max"))
        .trim()
        .parse()
        .expect("a limit");
    assert!(swap.contains(&share), "{name} has {share} bytes of swap");
    assert_eq!(read(&format!("{scope}/memory.high")), high, "{name}");

    for cgroup in [slice, &scope] {
        let found = ["min", "low"].map(|file| read(&format!("{cgroup}/memory.{file}")));
        assert_eq!(found, protection, "{cgroup}");
    }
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
            json!({"requests": {"cpu": "250m", "memory": "2Mi"}, "limits": {"memory": "62Mi"}}),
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

        memory(name, slice, id);

        let link = format!("/var/log/containers/{name}_default_c-{id}.log");
        assert!(Path::new(&link).exists(), "log collectors find {link}");
    }

    assert_eq!(read("kubepods-burstable.slice/cpu.weight"), "10\n");
    assert_eq!(read("kubepods-besteffort.slice/cpu.weight"), "1\n");
    assert_eq!(read("memory.min"), format!("{}\n", 34 << 20));

    for (name, _, slice, ..) in &all {
        api.delete(&format!("{PODS}/{name}"), 1);

        eventually(api, &format!("{PODS}/{name}"), "the pod is deleted", |pod| {
            pod.is_null().then_some(())
        })
        .await;

        assert!(!Path::new(ROOT).join(slice).exists(), "{slice} is left");
    }

    assert_eq!(read("kubepods-burstable.slice/cpu.weight"), "1\n");
    assert_eq!(read("memory.min"), "0\n");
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
