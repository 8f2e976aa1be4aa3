//! The steps that the process of a host takes around its server or worker node: it enters the namespaces of the host, finds a
//! server to join, and reports its progress to the command that started it.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode, FailureContext};
use k8s::k8s_openapi::api::core::v1::Node as NodeObject;
use kontiki_cluster::config::ranges::CidrRanges;
use nix::sched::{CloneFlags, setns};
use serde::{Deserialize, Serialize};
use tasks::retry::{self, Retryable as _};

use crate::clusters::{hosts, running};
use crate::layout::{HostLayout, LocalRole};
use crate::lock::release_inherited_lock;
use crate::plugin;
use crate::settings::{LocalCni, LocalSettings};

/// Port of the API server inside the host, as on a real machine.
pub const API_PORT: u16 = 6443;
/// The pods of the only host of a cluster. Other hosts wait for the range that the cluster assigns.
pub const ONLY_PODS: [&str; 2] = ["10.244.0.0/24", "fd00:10:244::/64"];
/// How long a host waits until the cluster has a leader again.
const LEADER_MAX: Duration = Duration::from_secs(20);
const LEADER_PAUSE: Duration = Duration::from_millis(100);
/// How long a host waits for a running server before it relies on what it knows from before.
const SERVER_MAX: Duration = Duration::from_secs(2);
/// How long a host waits for the token of the first server.
const TOKEN_MAX: Duration = Duration::from_secs(60);

/// What the host's process reports to `create` and `start`, one JSON value per line.
#[derive(Debug, Serialize, Deserialize)]
pub enum HostProgress {
    /// A step of the start has finished.
    Done {
        /// The name by which the command knows the step.
        step: String,
        /// What the command shows for it.
        text: String,
    },
    /// The range of the host's pods.
    Pods(String),
    /// The process cannot continue, and exits.
    Failed(Failure),
}

/// The URL of a server that admits a host, and the token in one of its files. The first server writes its token when it
/// starts for the first time.
pub fn admitting(newcomer: &HostLayout, file: &str) -> Result<(String, String), Failure> {
    let cluster = newcomer.cluster();
    let family = LocalSettings::read(cluster)?.ip_family.families()[0];
    let url = |host: &HostLayout| format!("https://{}", SocketAddr::new(host.address_in(family), API_PORT));
    let began = Instant::now();
    let token = |host: &HostLayout| std::fs::read_to_string(host.dir().join("server").join(file));

    loop {
        let others = hosts(cluster)
            .into_iter()
            .filter(|host| host.role == LocalRole::Server);

        let others: Vec<HostLayout> = others.filter(|host| host.name != newcomer.name).collect();
        let mut running = others.iter().filter(|host| running(host).is_some());
        let found = running.find_map(|host| Some((host, token(host).ok()?)));

        if let Some((host, token)) = found {
            return Ok((url(host), token));
        }

        // A host that has joined needs no server to start.
        if began.elapsed() > SERVER_MAX
            && let Some((host, token)) = others.iter().find_map(|host| Some((host, token(host).ok()?)))
        {
            return Ok((url(host), token));
        }

        if began.elapsed() > TOKEN_MAX {
            return Err(
                Failure::new(FailureCode::TimedOut, "no server of the cluster has started").fix(format!(
                    "see the log of the first one: {}",
                    crate::clusters::about("logs", &cluster.name)
                )),
            );
        }

        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Reports that the node is Ready, and where its pods are. The cluster may have no leader for a moment while servers join.
/// A node that lacks its CNI plugin cannot become Ready, and only has to register.
pub async fn ready(
    (readiness, timeout): (impl Future<Output = Result<(), Failure>>, Duration),
    client: kube::Client,
    host: &HostLayout,
) -> Result<(), Failure> {
    let settings = LocalSettings::read(host.cluster())?;
    let is_empty = |mut files: std::fs::ReadDir| files.next().is_none();

    let lacks_plugin =
        settings.cni == LocalCni::None && std::fs::read_dir(host.dir().join("cni/net.d")).is_ok_and(is_empty);

    if !lacks_plugin {
        readiness.await?;
    }

    let client = controller_runtime::Client::new(client);
    let nodes = controller_runtime::ResourceType::of::<NodeObject>();
    let deadline = tokio::time::Instant::now() + if lacks_plugin { timeout } else { LEADER_MAX };

    let node = (|| client.get::<NodeObject>(&nodes, "", &host.name))
        .retry(retry::every(LEADER_PAUSE))
        .when(|_| tokio::time::Instant::now() < deadline)
        .await
        .step("cannot read the node")?;

    let only = CidrRanges::selected(ONLY_PODS, settings.ip_family.families());

    for range in node
        .spec
        .and_then(|spec| spec.pod_cidrs)
        .unwrap_or_else(|| only.texts())
    {
        report(&HostProgress::Pods(range));
    }

    let state = if lacks_plugin {
        "waits for a CNI plugin"
    } else {
        "Ready"
    };

    done("node", &format!("{} {state}", host.name));
    Ok(())
}

/// Moves this process into the network and mount namespaces of a host. It must have a single thread, and its pid file.
pub fn enter(host: &HostLayout) -> Result<(), Failure> {
    release_inherited_lock()?;

    let net = File::open(host.namespace_file()).step("cannot open the host's network namespace")?;
    let mounts = File::open(host.mounts_file()).step("cannot open the host's mount namespace")?;
    setns(&net, CloneFlags::CLONE_NEWNET).step("cannot enter the host's network namespace")?;
    setns(&mounts, CloneFlags::CLONE_NEWNS).step("cannot enter the host's mount namespace")?;
    plugin::prepare(host)
}

/// Reports that a step of the start has finished.
pub fn done(step: &str, text: &str) {
    report(&HostProgress::Done {
        step: step.into(),
        text: text.into(),
    });
}

/// Reports progress to the process that started this one. That process may have exited, which is not an error.
pub fn report(milestone: &HostProgress) {
    let line = serde_json::to_string(milestone).expect("a milestone is valid JSON");
    let mut stdout = std::io::stdout();
    let _ = writeln!(stdout, "{line}").and_then(|()| stdout.flush());
}
