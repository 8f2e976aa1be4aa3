//! A cluster of three servers and two agents keeps working while one host after the other fails.
//!
//! Clients write, watch and send HTTP requests to a Service as their users do: through the kubeconfig and a published port,
//! with one retry. For each fault the test prints the longest pause between two acknowledged writes, the requests that
//! failed after the retry, the restarted pods and the watches that had to list again. It asserts that nothing was lost, and
//! never how long something took.
//!
//! `KONTIKI_HA=full` tries every fault on every kind of host, and restarts all hosts with their containers.
//! `KONTIKI_HA='Kill Leader'` tries one of them.

mod load;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::hosts::Hosts;
use tests::local::LocalCluster;
use tests::wait::Wait;

use self::load::{ClientLosses, Load};

/// How long a fault lasts after writes have succeeded again, so that its later consequences show.
const AFTERMATH: Duration = Duration::from_secs(3);
const SERVERS: [&str; 3] = ["server-0", "server-1", "server-2"];

/// What happens to a host, with the command that ends it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// For comparison.
    Nothing,
    Kill,
    Pause,
    CutOff,
    Stop,
    /// The containers stop too, after their pods have moved.
    StopAll,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Leader,
    Follower,
    Agent,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_fail_without_lost_requests() {
    if let Some(reason) = LocalCluster::unfit() {
        skipped::report!("hosts fail without lost requests ({reason})");
        return;
    }

    story().await.unwrap_or_else(|error| panic!("{error:?}"));
}

async fn story() -> Result<()> {
    let began = Instant::now();

    let cluster = Cluster {
        local: LocalCluster::create_hosts("ha", 3, 2)?,
    };

    eprintln!("5 nodes are Ready after {:.1?}", began.elapsed());
    cluster.run_application().await?;
    let load = Load::begin(&cluster.access()?, cluster.local.published).await?;
    let mut all = Vec::new();

    for (fault, victim) in plan() {
        let losses = cluster.suffer(&load, fault, victim).await?;
        eprintln!("{:<40} {losses}", format!("{fault:?} {victim:?}"));
        all.push((fault, victim, losses));
    }

    if is_full() {
        for fault in [Fault::Stop, Fault::StopAll] {
            let losses = cluster.restart_all(&load, fault).await?;
            eprintln!("{:<40} {losses}", format!("{fault:?} every host in turn"));
            all.push((fault, Victim::Leader, losses));
        }
    }

    load.end().await?;

    for (fault, victim, losses) in all {
        ensure!(
            losses.failed.is_empty(),
            "{fault:?} {victim:?} failed requests: {:?}",
            losses.failed
        );

        ensure!(
            losses.relists == 0,
            "{fault:?} {victim:?}: a watch had to list again"
        );

        // Pods that move to another host do not restart.
        ensure!(
            losses.restarted == 0,
            "{fault:?} {victim:?} restarted {} containers",
            losses.restarted
        );
    }

    let left = cluster.local.delete()?;
    ensure!(left.is_empty(), "left behind: {}", left.join("\n"));
    Ok(())
}

fn is_full() -> bool {
    std::env::var("KONTIKI_HA").is_ok_and(|form| form == "full")
}

/// The faults in their order.
fn plan() -> Vec<(Fault, Victim)> {
    let chosen = std::env::var("KONTIKI_HA").unwrap_or_default();

    if chosen.is_empty() {
        return vec![
            (Fault::Nothing, Victim::Leader),
            (Fault::Kill, Victim::Leader),
            (Fault::Stop, Victim::Leader),
            (Fault::Pause, Victim::Leader),
            (Fault::CutOff, Victim::Follower),
        ];
    }

    let victims = [Victim::Leader, Victim::Follower, Victim::Agent];

    let faults = [
        Fault::Nothing,
        Fault::Kill,
        Fault::Pause,
        Fault::CutOff,
        Fault::Stop,
    ];

    let all = faults
        .into_iter()
        .flat_map(|fault| victims.map(|victim| (fault, victim)));

    all.filter(|(fault, victim)| is_full() || format!("{fault:?} {victim:?}") == chosen)
        .collect()
}

struct Cluster {
    local: LocalCluster,
}

impl Cluster {
    fn access(&self) -> Result<ApiAccess> {
        ApiAccess::read(&self.local.kubeconfig)
    }

    /// A web server with several pods and the Service to which the published port leads.
    async fn run_application(&self) -> Result<()> {
        let mut api = self.access()?.connect().await?;

        let container = json!({
            "name": "web", "image": "busybox:1.36",
            "command": ["sh", "-c", "echo works >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"],
            "readinessProbe": {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 1},
            // The proxies need a moment to learn that the pod ends.
            "lifecycle": {"preStop": {"exec": {"command": ["sleep", "3"]}}},
        });

        let spread = json!([{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
            "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {"matchLabels": {"app": "web"}}}]);

        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"replicas": 5, "selector": {"matchLabels": {"app": "web"}}, "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [container], "topologySpreadConstraints": spread,
                    "terminationGracePeriodSeconds": 5}}},
        });

        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]},
        });

        for (path, object) in [
            ("/apis/apps/v1/namespaces/default/deployments", deployment),
            ("/api/v1/namespaces/default/services", service),
        ] {
            let (status, answer) = api.send(Method::POST, path, Some(&object)).await?;
            ensure!(status == StatusCode::CREATED, "{path}: {status} {answer}");
        }

        self.application_is_ready().await
    }

    async fn application_is_ready(&self) -> Result<()> {
        until("the application is ready", async || {
            let path = "/apis/apps/v1/namespaces/default/deployments/web";

            let (_, web) = self
                .access()?
                .connect()
                .await?
                .send(Method::GET, path, None)
                .await?;

            Ok(web["status"]["readyReplicas"] == 5)
        })
        .await
    }

    /// Lets a host fail, waits until writes succeed, repairs the host, and returns what was lost meanwhile.
    async fn suffer(&self, load: &Load, fault: Fault, victim: Victim) -> Result<ClientLosses> {
        let leader = self.leader().await?;

        let host = match victim {
            Victim::Leader => leader,
            Victim::Follower => SERVERS
                .into_iter()
                .find(|name| *name != leader)
                .context("three servers")?,
            Victim::Agent => "agent-0",
        };

        let restarts = self.restarts().await?;
        load.take();
        self.inflict(fault, host)?;
        load.has_progress().await?;
        tokio::time::sleep(AFTERMATH).await;
        self.repair(fault, host)?;
        self.is_whole().await?;
        let restarted = self.restarts().await?.saturating_sub(restarts);

        Ok(ClientLosses {
            restarted,
            ..load.take()
        })
    }

    /// Restarts all hosts, one after the other.
    async fn restart_all(&self, load: &Load, fault: Fault) -> Result<ClientLosses> {
        load.take();

        for host in SERVERS.into_iter().chain(["agent-0", "agent-1"]) {
            self.inflict(fault, host)?;
            self.is_whole().await?;
            self.application_is_ready().await?;
        }

        Ok(load.take())
    }

    fn inflict(&self, fault: Fault, host: &str) -> Result<()> {
        match fault {
            Fault::Nothing => Ok(()),
            Fault::Kill => self.local.on_host(&["kill"], host),
            Fault::Pause => self.local.on_host(&["pause"], host),
            Fault::CutOff => self.local.on_host(&["fault", "partition"], host),
            Fault::Stop => self.local.on_host(&["restart"], host),
            Fault::StopAll => self.local.on_host(&["restart", "--containers"], host),
        }
    }

    fn repair(&self, fault: Fault, host: &str) -> Result<()> {
        match fault {
            Fault::Kill => self.local.on_host(&["restart"], host),
            Fault::Pause => self.local.on_host(&["resume"], host),
            Fault::CutOff => self.local.on_host(&["fault", "heal"], host),
            Fault::Nothing | Fault::Stop | Fault::StopAll => Ok(()),
        }
    }

    /// Connects to one server, without the load balancer.
    async fn server(&self, host: &str) -> Result<ApiConnection> {
        let number: u8 = host.strip_prefix("server-").context("a server")?.parse()?;
        let switch = PathBuf::from("/run/netns").join(self.local.outside());
        let address = format!("172.30.0.{}:6443", number + 1);

        self.access()?
            .over(Hosts::connect_through(&switch, &address).await?)
            .await
    }

    async fn leader(&self) -> Result<&'static str> {
        let mut found = None;

        until("there is a leader", async || {
            for host in SERVERS {
                let (_, text) = self
                    .server(host)
                    .await?
                    .fetch(Method::GET, "/metrics", None)
                    .await?;

                if String::from_utf8_lossy(&text)
                    .lines()
                    .any(|line| line == "kontiki_raft_is_leader 1")
                {
                    found = Some(host);
                }
            }

            Ok(found.is_some())
        })
        .await?;

        found.context("waited for above")
    }

    /// Waits until every server is ready and every node is Ready.
    async fn is_whole(&self) -> Result<()> {
        until("all hosts work again", async || {
            for host in SERVERS {
                let (status, _) = self
                    .server(host)
                    .await?
                    .fetch(Method::GET, "/readyz", None)
                    .await?;

                if status != StatusCode::OK {
                    return Ok(false);
                }
            }

            let nodes = self
                .access()?
                .connect()
                .await?
                .send(Method::GET, "/api/v1/nodes", None)
                .await?
                .1;

            Ok(items(&nodes).iter().filter(|node| is_ready(node)).count() == 5)
        })
        .await
    }

    /// The number of times that containers were restarted.
    async fn restarts(&self) -> Result<u64> {
        let path = "/api/v1/namespaces/default/pods";

        let pods = self
            .access()?
            .connect()
            .await?
            .send(Method::GET, path, None)
            .await?
            .1;

        let statuses = items(&pods).iter().flat_map(|pod| {
            pod["status"]["containerStatuses"]
                .as_array()
                .map(Vec::as_slice)
                .unwrap_or_default()
        });

        Ok(statuses
            .filter_map(|status| status["restartCount"].as_u64())
            .sum())
    }
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map(Vec::as_slice).unwrap_or_default()
}

fn is_ready(node: &Value) -> bool {
    let conditions = node["status"]["conditions"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();

    conditions
        .iter()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// Waits for up to two minutes. A request to a paused host gets no response, so each check has a limit too.
async fn until(what: &str, mut holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    Wait::seconds(120)
        .until(what, async || {
            tokio::time::timeout(Duration::from_secs(10), holds()).await?
        })
        .await
}
