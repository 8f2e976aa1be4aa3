//! Changes the CPU and memory of running containers, and reads their cgroups as the containers see them.

use std::path::Path;

use json_tree::{Value, json};

use crate::api::Api;
use crate::story::{PODS, condition, eventually, exec};

/// CPU in thousandths of a core and memory in MiB.
type Size = (u32, u32);

fn resources((cpu, memory): Size) -> Value {
    let amounts = json!({"cpu": format!("{cpu}m"), "memory": format!("{memory}Mi")});
    json!({"requests": amounts, "limits": amounts})
}

/// A container that is restarted when its memory changes, and one that is not.
fn pod(size: Size) -> Value {
    let container = |name: &str, policy: &str| {
        json!({"name": name, "image": "docker.io/library/box:1", "command": ["sh", "-c", "sleep 1000"],
            "resources": resources(size), "resizePolicy": [
                {"resourceName": "cpu", "restartPolicy": "NotRequired"},
                {"resourceName": "memory", "restartPolicy": policy}]})
    };

    let containers = [
        container("keeps", "NotRequired"),
        container("restarts", "RestartContainer"),
    ];

    json!({"metadata": {"name": "sized"}, "spec": {"nodeName": "node-a", "restartPolicy": "OnFailure", "hostNetwork": true,
        "terminationGracePeriodSeconds": 1, "containers": containers}})
}

pub async fn resize(api: &Api, dir: &Path) {
    api.put(PODS, pod((100, 32)));
    assert_eq!(settled(api, dir, (100, 32)).await, [0, 0]);
    change(api, (200, 32));
    assert_eq!(settled(api, dir, (200, 32)).await, [0, 0]);
    change(api, (150, 64));
    assert_eq!(settled(api, dir, (150, 64)).await, [0, 1]);
    change(api, (100, 48));
    assert_eq!(settled(api, dir, (100, 48)).await, [0, 2]);

    // The node cannot have that much, so the pod keeps what it has.
    change(api, (1_000_000, 48));

    eventually(api, &format!("{PODS}/sized"), "the resize is deferred", |pod| {
        (condition(pod, "PodResizePending") == Some("True")).then_some(())
    })
    .await;

    assert_eq!(cgroup(api, dir, 0).await, expected((100, 48)));
    change(api, (100, 48));
    assert_eq!(settled(api, dir, (100, 48)).await, [0, 2]);

    api.delete(&format!("{PODS}/sized"), 1);

    eventually(api, &format!("{PODS}/sized"), "the pod is deleted", |pod| {
        pod.is_null().then_some(())
    })
    .await;
}

fn change(api: &Api, size: Size) {
    let mut pod = api.get(&format!("{PODS}/sized")).expect("the pod");

    for container in pod["spec"]["containers"].as_array_mut().expect("containers") {
        container["resources"] = resources(size);
    }

    api.put(PODS, pod);
}

/// Waits until the status reports the size, checks the cgroups, and returns how often each container was restarted.
async fn settled(api: &Api, dir: &Path, size: Size) -> Vec<u64> {
    let statuses = eventually(api, &format!("{PODS}/sized"), "the pod has its new size", |pod| {
        let statuses = pod["status"]["containerStatuses"].as_array()?;

        let has_size = |status: &Value| {
            status["resources"] == resources(size)
                && status["allocatedResources"] == resources(size)["requests"]
                && status["state"]["running"].is_object()
        };

        let ended = ["PodResizePending", "PodResizeInProgress"]
            .iter()
            .all(|kind| condition(pod, kind).is_none());

        (ended && statuses.len() == 2 && statuses.iter().all(has_size)).then(|| statuses.clone())
    })
    .await;

    for index in 0..2 {
        assert_eq!(cgroup(api, dir, index).await, expected(size), "container {index}");
    }

    statuses
        .iter()
        .map(|status| status["restartCount"].as_u64().expect("a number"))
        .collect()
}

fn is_v2() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// The weight, the CPU limit and the memory limit.
fn expected((cpu, memory): Size) -> String {
    let shares = cpu * 1024 / 1000;
    let quota = cpu * 100;
    let bytes = u64::from(memory) << 20;

    match is_v2() {
        true => format!("{}\n{quota} 100000\n{bytes}\n", weight(shares)),
        false => format!("{shares}\n{quota}\n{bytes}\n"),
    }
}

/// The weight that runc gives a container on cgroup v2. Since version 1.3.2, it maps 1024 shares to 100.
fn weight(shares: u32) -> f64 {
    let printed = std::process::Command::new("runc")
        .arg("--version")
        .output()
        .expect("runc runs")
        .stdout;

    let printed = String::from_utf8_lossy(&printed);

    let numbers = printed
        .split(|c: char| !c.is_ascii_digit())
        .filter_map(|number| number.parse::<u32>().ok());

    if numbers.take(3).lt([1, 3, 2]) {
        return f64::from(1 + (shares - 2) * 9999 / 262_142);
    }

    let log = f64::from(shares).log2();
    10_f64.powf((log * log + 125.0 * log) / 612.0 - 7.0 / 34.0).ceil()
}

async fn cgroup(api: &Api, dir: &Path, index: usize) -> String {
    let pod = api.get(&format!("{PODS}/sized")).expect("the pod");

    let id = pod["status"]["containerStatuses"][index]["containerID"]
        .as_str()
        .expect("an id");

    let id = id.strip_prefix("containerd://").expect("an id of containerd");

    let files = match is_v2() {
        true => ["cpu.weight", "cpu.max", "memory.max"],
        false => [
            "cpu/cpu.shares",
            "cpu/cpu.cfs_quota_us",
            "memory/memory.limit_in_bytes",
        ],
    };

    let files = files.map(|file| format!("/sys/fs/cgroup/{file}"));
    exec(dir, id, &["cat", &files[0], &files[1], &files[2]]).await
}
