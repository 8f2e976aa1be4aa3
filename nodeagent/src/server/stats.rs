//! `/stats/summary`, and the metrics of volumes.
//!
//! Upstream: `pkg/kubelet/server/stats`, `pkg/kubelet/metrics/collectors`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use k8s_openapi::api::core::v1::{Pod, Volume};
use values::metrics::Scrape;

use super::extract::RunningAgent;
use super::query::AgentQuery;
use super::reply::{HttpRefusal, json};
use super::summary::{self, ImageFsStats, SummaryDetails};
use crate::container::NODE_LABEL;
use crate::context::AgentContext;
use crate::model::spec;
use crate::runtime::RuntimeError;
use crate::usage::disk::{DiskUsage, FsStats};
use crate::volumes;

/// Time after which the metrics go without the volumes, because a file server does not answer.
const VOLUMES_MAX: Duration = Duration::from_secs(3);

type VolumeMetricFn = fn(&FsStats) -> u64;

/// The metrics of a claim: the end of the name, the help, and the value.
const FAMILIES: [(&str, &str, VolumeMetricFn); 6] = [
    ("capacity_bytes", "Capacity of the volume in bytes.", |disk| {
        disk.capacity
    }),
    (
        "available_bytes",
        "Bytes that can still be written to the volume.",
        |disk| disk.available,
    ),
    ("used_bytes", "Bytes that are used in the volume.", |disk| {
        disk.used
    }),
    ("inodes", "Number of inodes that the volume can have.", |disk| {
        disk.inodes
    }),
    ("inodes_free", "Number of free inodes in the volume.", |disk| {
        disk.inodes_free
    }),
    ("inodes_used", "Number of used inodes in the volume.", |disk| {
        disk.inodes.saturating_sub(disk.inodes_free)
    }),
];

/// Returns the usage of the node and its pods. `only_cpu_and_memory=true` leaves out what takes longer to read, and
/// `only_node=true` the pods.
pub async fn summary(State(agent): State<RunningAgent>, query: AgentQuery) -> Result<Response, HttpRefusal> {
    let context = agent.context;
    let with_pods = query.get("only_node") != Some("true");

    if with_pods {
        tokio::join!(
            context.options.metrics.measure_pods(),
            refresh_sandboxed(&context)
        );
    }

    let images = match query.get("only_cpu_and_memory") {
        Some("true") => None,
        _ => Some(images(&context).await?),
    };

    let read = tasks::spawn_blocking(move || {
        let options = &context.options;
        let memory = context.facts.usable_memory(context.gates());

        let details = images.map(|images| SummaryDetails {
            images,
            sizes: options.metrics.sizes(),
        });

        options
            .metrics
            .usage(|source| summary::summary(&source.with_pods(with_pods), options, memory, details.as_ref()))
    });

    let summary = read.await.ok().flatten();

    let failed = || {
        HttpRefusal::new(
            http::StatusCode::INTERNAL_SERVER_ERROR,
            "cannot read the usage of the node",
        )
    };

    summary.as_ref().map(json).ok_or_else(failed)
}

/// Writes `kubelet_volume_stats_*` for the claims of the running pods.
pub async fn write_volumes(agent: &RunningAgent, scrape: &mut Scrape) {
    let running = agent
        .pods
        .active()
        .into_iter()
        .filter(|(_, observed)| observed.running().next().is_some());

    let context = Arc::clone(&agent.context);
    let pods: Vec<_> = running.map(|(pod, _)| pod).collect();

    let read = async {
        // At most one thread waits for a file server.
        let guard = agent.context.locks.lock("volume-stats").await;

        guard
            .run_to_end(async { tasks::spawn_blocking(move || claims(&context, &pods)).await })
            .await
    };

    let Ok(Ok(claims)) = tokio::time::timeout(VOLUMES_MAX, read).await else {
        return;
    };

    for (name, help, figure) in FAMILIES.iter().filter(|_| !claims.is_empty()) {
        let family = scrape.gauges(&format!("kubelet_volume_stats_{name}"), help);

        for ((namespace, claim), disk) in &claims {
            family.add(
                &[("namespace", namespace), ("persistentvolumeclaim", claim)],
                figure(disk),
            );
        }
    }
}

/// The figures of each claim, by namespace and name. A volume without figures of its own has those of its file system.
fn claims(context: &AgentContext, pods: &[Arc<Pod>]) -> BTreeMap<(String, String), FsStats> {
    let mut claims = BTreeMap::new();

    for pod in pods {
        let pod_dir = context.options.pod_dir(spec::uid(pod));

        let is_claim =
            |volume: &&Volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();

        for volume in spec::needed_volumes(pod).filter(is_claim) {
            let Some(path) = volumes::path(&pod_dir, volume) else {
                continue;
            };

            let metrics = &context.options.metrics;

            let figures =
                summary::known_figures((metrics.sizes(), metrics.mounted()), &pod_dir, volume, &path);

            if let Some(figures) = figures {
                let namespace = spec::namespace(pod).to_owned();
                claims.insert((namespace, volumes::claim_name(pod, volume)), figures);
            }
        }
    }

    claims
}

/// Asks the runtime about disks.
async fn images(context: &AgentContext) -> Result<ImageFsStats, RuntimeError> {
    let size = |usage: &proto::cri::FilesystemUsage| DiskUsage {
        bytes: usage.used_bytes.map(|bytes| bytes.value).unwrap_or_default(),
        inodes: usage.inodes_used.map(|inodes| inodes.value).unwrap_or_default(),
    };

    let label = (NODE_LABEL.to_owned(), context.options.node_name.clone());
    let (disk, written) = tokio::try_join!(context.runtime.image_disk(), context.runtime.written(label))?;
    let disk = disk.unwrap_or_default();

    Ok(ImageFsStats {
        size: size(&disk),
        directory: disk.fs_id.map(|disk| disk.mountpoint).unwrap_or_default(),
        written: written
            .into_iter()
            .map(|(id, usage)| (id, size(&usage)))
            .collect(),
    })
}

/// Asks the runtime about the containers that no cgroup counts. On a node without any, it only reads a file of each cgroup.
pub(super) async fn refresh_sandboxed(context: &AgentContext) {
    let metrics = context.options.metrics.clone();

    let finding = tasks::spawn_blocking(move || {
        metrics.usage(|source| (source.rates.sandboxed.clone(), source.uncounted()))
    });

    if let Ok(Some((usage, ids))) = finding.await {
        usage.refresh(&context.options.runtime_endpoint, ids).await;
    }
}
