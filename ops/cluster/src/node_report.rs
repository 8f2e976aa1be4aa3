//! What a node tells the cluster about its host, in an annotation of its Node object.
//!
//! The report contains states and no measurements, so it changes only when a problem begins or ends, or with a new certificate
//! or version. An idle node therefore writes nothing, and `kontiki status` asks no node for it. A node can write only its own Node
//! object, and the report names no other.

mod disks;
mod previous;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use controller_runtime::{Client, ObjectPath, PatchKind, panics};
use jiff::Timestamp;
use json_tree::json;
use netproxy::views::NODES;
use node_problems::{NodeProblem, NodeProblems};
use serde::{Deserialize, Serialize};

use crate::certificates;
use disks::DiskMonitor;
use previous::MISSING_DISK;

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

/// Servers of other versions read this format. They skip the fields and the problems that they do not know.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeReport {
    /// The version of the writer, as in the status of its node. A kubelet that takes over the node leaves the last one.
    pub version: String,
    /// The certificate of an agent that expires first. Servers report theirs themselves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateDates>,
    /// The detail of each problem.
    #[serde(rename = "troubles", skip_serializing_if = "BTreeMap::is_empty")]
    pub problems: BTreeMap<NodeProblem, String>,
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
    /// What the components of the node have seen.
    pub problems: NodeProblems,
    /// The directory with the certificates, if the process is an agent that has joined.
    pub agent_dir: Option<PathBuf>,
}

impl NodeReport {
    /// Reads the report in the annotations of a Node.
    ///
    /// # Errors
    /// The annotation is no report.
    pub fn read(annotations: &BTreeMap<String, String>) -> serde_json::Result<Option<Self>> {
        let Some(text) = annotations.get(ANNOTATION) else {
            return Ok(None);
        };

        let mut report: Self = serde_json::from_str(text)?;
        report.problems.extend(previous::problems(text, annotations)?);
        Ok(Some(report))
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

        report.problems.extend(host.problems.reported());
        report.problems.extend(sample_disks(&host, &mut disks).await);

        if tokio::net::UnixStream::connect(&host.runtime).await.is_ok() {
            runtime_seen = Instant::now();
        }

        if runtime_seen.elapsed() >= RUNTIME_GRACE {
            let socket = host.runtime.display().to_string();
            report.problems.insert(NodeProblem::RuntimeDown, socket);
        }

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

    // Upgrade from 0.5.0: its annotation for a missing disk would stay for ever.
    if present.get(ANNOTATION).is_some_and(|present| present == text) && !present.contains_key(MISSING_DISK) {
        return Ok(());
    }

    let patch = json!({"metadata": {"annotations": {ANNOTATION: text, MISSING_DISK: null}}});

    client
        .patch(&NODES, ObjectPath::cluster(node), PatchKind::Merge, &patch)
        .await
        .map(drop)
}

async fn sample_disks(host: &NodeReportSources, monitor: &mut DiskMonitor) -> BTreeMap<NodeProblem, String> {
    let paths = [
        ("pods", Some(host.pods_dir.clone())),
        ("images", host.metrics.images_dir()),
        ("volumes", Some(api_objects::directories::ROOT.into())),
    ];

    let mut problems = BTreeMap::new();

    for (purpose, path) in paths {
        if let Some(path) = path
            && let Some(problem) = monitor.sample(purpose, path).await
        {
            disks::add(&mut problems, problem, purpose);
        }
    }

    problems
}

/// Begins a report with the certificates and the panics of an agent. Servers report theirs themselves. This function blocks.
fn sample(agent_dir: Option<&Path>) -> NodeReport {
    let mut report = NodeReport {
        version: k8s::version::GIT_VERSION.to_owned(),
        ..NodeReport::default()
    };

    let Some(dir) = agent_dir else { return report };
    report.certificate = first_certificate(dir);

    if report.certificate.is_none() {
        report
            .problems
            .insert(NodeProblem::CertificatesUnreadable, String::new());
    }

    let mut panicked: BTreeSet<&str> = panics::series()
        .into_iter()
        .map(|(component, _)| component)
        .collect();

    if !panics::set_aside().is_empty() {
        panicked.insert("service-proxy");
    }

    if !panicked.is_empty() {
        let components: Vec<&str> = panicked.into_iter().collect();
        report
            .problems
            .insert(NodeProblem::Panicked, components.join(", "));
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
