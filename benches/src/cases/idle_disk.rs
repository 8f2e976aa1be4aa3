//! Measures what an idle node with three pods writes to its disk.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use http::Method;
use serde_json::json;
use tests::disk::LoopDisk;

use super::start::{CLUSTER, StartedCluster, unfit};
use super::writes::JSON;
use crate::client::{EncodedRequest, LoadTarget};
use crate::table::ResultTable;
use crate::{BenchArgs, kubeconfig, objects};

pub(super) const ROWS: [&str; 2] = ["idle_disk", "idle_disk_process"];
/// By then the history has written the changes of the start.
const SETTLE: Duration = Duration::from_secs(135);
/// The longest interval of an idle node, which is that of its status.
const WATCHED: Duration = Duration::from_secs(300);
/// Replaces both times with `--quick`. The node may write nothing in that time.
const QUICK: Duration = Duration::from_secs(10);
const PODS: usize = 3;
/// The history and the eviction of pods need free space.
const DISK_MEBIBYTES: u64 = 4096;

/// All files of the cluster are on a loop device with ext4, whose counter includes the journal of the file system.
pub(super) async fn run(options: &BenchArgs, table: &mut ResultTable) -> Result<()> {
    if let Some(why) = unfit().map(String::from).or_else(LoopDisk::unfit) {
        table.skipped(ROWS[0], &why);
        return Ok(());
    }

    let disk = LoopDisk::make(DISK_MEBIBYTES)?;
    let image = tests::local::images()?.join("busybox.tar");

    let (cluster, _) = StartedCluster::create_in(
        &disk.root(),
        &options.kontiki,
        &["--image", &image.to_string_lossy()],
    )?;

    let folder = cluster.data.path().join("kontiki").join(CLUSTER);
    let target = LoadTarget::new(&kubeconfig::read(&folder.join("kubeconfig"))?)?;
    create_pods(&target).await?;
    tokio::time::sleep(if options.quick { QUICK } else { SETTLE }).await;
    ensure!(running_pods(&target).await? == PODS, "the pods do not run");

    let pid = std::fs::read_to_string(folder.join("server-0/kontiki.pid"))?
        .trim()
        .parse()?;

    let written = || Ok::<_, anyhow::Error>([disk.written_bytes()?, tests::meter::written_bytes(pid)?]);
    let before = written()?;
    let began = Instant::now();
    tokio::time::sleep(if options.quick { QUICK } else { WATCHED }).await;
    let days = began.elapsed().as_secs_f64() / 86_400.0;

    for ((row, before), after) in ROWS.into_iter().zip(before).zip(written()?) {
        table.value(row, (after - before) as f64 / 1e6 / days, "MB/day");
    }

    Ok(())
}

async fn create_pods(target: &LoadTarget) -> Result<()> {
    let mut connection = target.connect().await?;
    super::account(&mut connection, "default").await?;
    let container = json!({"name": "idle", "image": "busybox:1.36", "command": ["sleep", "86400"]});
    let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 0});
    let pod = serde_json::to_vec(&json!({"metadata": {"generateName": "idle-"}, "spec": spec}))?;
    let create = EncodedRequest::with_body(Method::POST, objects::collection("default", "pods"), JSON, pod);

    for _ in 0..PODS {
        connection.send(&create).await?;
    }

    Ok(())
}

async fn running_pods(target: &LoadTarget) -> Result<usize> {
    let path = format!(
        "{}?fieldSelector=status.phase%3DRunning",
        objects::collection("default", "pods")
    );

    let (_, body) = target.connect().await?.fetch(&EncodedRequest::get(path)).await?;
    let list: serde_json::Value = serde_json::from_slice(&body)?;
    Ok(list["items"].as_array().map_or(0, Vec::len))
}
