//! What a node tells the cluster about its host, in an annotation of its Node object.
//!
//! The report contains states and no measurements, so it changes only when a problem begins or ends, or with a new certificate
//! or version. An idle node therefore writes nothing, and `kontiki status` asks no node for it. A node can write only its own Node
//! object, and the report names no other.

mod disks;
mod runtime;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use controller_runtime::{Client, ObjectPath, PatchKind};
use jiff::Timestamp;
use json_tree::json;
use netproxy::problems::{self, NetworkProblem};
use netproxy::views::NODES;
use serde::{Deserialize, Serialize};

use crate::certificates;
use crate::host_watch::{self, HostProblem};
use disks::DiskMonitor;
pub use disks::{DiskPurpose, DiskState};
pub use runtime::{RuntimeTrouble, set_runtime_trouble};

/// The annotation of a Node with its [`NodeReport`].
pub const ANNOTATION: &str = "kontiki.local/host-report";

const SAMPLE_EVERY: Duration = Duration::from_secs(5);
/// The first pause while the report is not stored. The node registers at the same time.
const RETRY_MIN: Duration = Duration::from_millis(100);
/// Time between two reads of the annotation, which a restore or a new registration loses. A watch would take a connection.
const VERIFY_EVERY: Duration = Duration::from_secs(30);
const REQUEST_MAX: Duration = Duration::from_secs(10);
/// A runtime that restarts is back within this time.
const RUNTIME_GRACE: Duration = Duration::from_secs(10);

/// Servers of other versions read this format. They skip the fields and the troubles that they do not know.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeReport {
    /// The version of the writer, as in the status of its node. An agent of a version without reports leaves the last one.
    pub version: String,
    /// The disks that need attention.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<DiskPurpose, DiskState>,
    /// The certificate of an agent that expires first. Servers report theirs themselves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateDates>,
    /// Whether the certificates of an agent cannot be read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unreadable_certificates: bool,
    /// The details by the name of each [`NetworkProblem`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub troubles: BTreeMap<String, String>,
    /// The socket of the container runtime, if it refuses connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_runtime: Option<String>,
    /// The other problems of the runtime, with their details.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub runtime: BTreeMap<RuntimeTrouble, String>,
    /// How the host of an agent differs from its start, with the details. Servers report that themselves.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub host: BTreeMap<HostProblem, String>,
    /// The components of an agent that keep panicking.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub panics: BTreeSet<String>,
}

/// The dates of a certificate.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CertificateDates {
    /// When it is due to be renewed.
    pub renewal: Timestamp,
    /// The end of the validity of the certificate.
    pub expires: Timestamp,
}

/// Where a node finds the facts for its report.
#[derive(Clone)]
pub struct NodeReportSources {
    /// The name of the node.
    pub name: String,
    /// The directory of the pods' volumes.
    pub pods_dir: PathBuf,
    /// The socket of the container runtime.
    pub runtime: PathBuf,
    /// Those of the node agent, which learns where the images are.
    pub metrics: nodeagent::AgentMetrics,
    /// The directory with the certificates, if the process is an agent that has joined.
    pub agent_dir: Option<PathBuf>,
}

impl NodeReport {
    /// The troubles that this version knows.
    pub fn troubles(&self) -> impl Iterator<Item = (NetworkProblem, &str)> {
        self.troubles.iter().filter_map(|(name, detail)| {
            Some((
                serde_json::from_value(name.as_str().into()).ok()?,
                detail.as_str(),
            ))
        })
    }
}

/// Keeps the report in the Node object for as long as it is polled.
pub async fn keep(client: kube::Client, host: NodeReportSources) {
    let client = Client::new(client);
    let mut disks = DiskMonitor::default();
    let mut stored = None::<(String, Instant)>;
    let mut pause = RETRY_MIN;
    let mut runtime_seen = Instant::now();

    loop {
        let agent_dir = host.agent_dir.clone();

        let mut report = match tasks::spawn_blocking(move || sample(agent_dir.as_deref())).await {
            Ok(sampled) => sampled,
            Err(error) => {
                return error
                    .try_into_panic()
                    .map_or((), |panic| std::panic::resume_unwind(panic));
            }
        };

        report.disks = sample_disks(&host, &mut disks).await;
        report.runtime = runtime::troubles(&host.metrics);

        if tokio::net::UnixStream::connect(&host.runtime).await.is_ok() {
            runtime_seen = Instant::now();
        }

        report.dead_runtime =
            (runtime_seen.elapsed() >= RUNTIME_GRACE).then(|| host.runtime.display().to_string());

        let text = serde_json::to_string(&report).expect("plain data");

        if stored
            .as_ref()
            .is_none_or(|(known, read)| *known != text || read.elapsed() >= VERIFY_EVERY)
        {
            let result = tokio::time::timeout(REQUEST_MAX, store(&client, &host.name, &text)).await;

            if let Ok(Err(error)) = &result {
                tracing::debug!(%error, "failed to report the state of this host, retrying");
            }

            stored = matches!(result, Ok(Ok(()))).then(|| (text, Instant::now()));
        }

        pause = if stored.is_some() {
            SAMPLE_EVERY
        } else {
            (pause * 2).min(SAMPLE_EVERY)
        };

        tokio::time::sleep(pause).await;
    }
}

async fn store(client: &Client, node: &str, text: &str) -> Result<(), kube::Error> {
    let present = client.get_metadata(&NODES, "", node).await?.metadata.annotations;

    if present.get(ANNOTATION).is_some_and(|present| present == text) {
        return Ok(());
    }

    let patch = json!({"metadata": {"annotations": {ANNOTATION: text}}});

    client
        .patch(&NODES, ObjectPath::cluster(node), PatchKind::Merge, &patch)
        .await
        .map(drop)
}

async fn sample_disks(host: &NodeReportSources, disks: &mut DiskMonitor) -> BTreeMap<DiskPurpose, DiskState> {
    let paths = [
        (DiskPurpose::Pods, Some(host.pods_dir.clone())),
        (DiskPurpose::Images, host.metrics.images_dir()),
        (DiskPurpose::Volumes, Some(api_objects::directories::ROOT.into())),
    ];

    let mut states = BTreeMap::new();

    for (disk, path) in paths {
        let Some(path) = path else { continue };
        states.extend(disks.sample(disk, path).await.map(|state| (disk, state)));
    }

    states
}

/// Reads the present state of the host. This function blocks.
fn sample(agent_dir: Option<&Path>) -> NodeReport {
    let troubles = problems::lasting()
        .into_iter()
        .map(|(trouble, detail)| (format!("{trouble:?}"), detail));

    let version = k8s::version::GIT_VERSION.to_owned();

    let mut report = NodeReport {
        version,
        troubles: troubles.collect(),
        ..NodeReport::default()
    };

    if let Some(dir) = agent_dir {
        report.host = host_watch::problems();
        report.certificate = first_certificate(dir);
        report.has_unreadable_certificates = report.certificate.is_none();

        report.panics.extend(
            controller_runtime::panics::series()
                .into_iter()
                .map(|(component, _)| component.to_owned()),
        );

        report.panics.extend(
            (!controller_runtime::panics::set_aside().is_empty()).then(|| "service-proxy".to_owned()),
        );
    }

    report
}

/// The CA is left out, because the servers report it.
fn first_certificate(dir: &Path) -> Option<CertificateDates> {
    let all = certificates::list(dir.parent()?, Timestamp::now()).ok()?;
    let mut own = all.iter().filter(|certificate| certificate.file.starts_with(dir));

    own.find_map(|certificate| {
        Some(CertificateDates {
            renewal: certificate.next_renewal?,
            expires: certificate.expires,
        })
    })
}
