//! A server and two agents: pods on different nodes reach each other by address, Service and name, without address
//! translation, also while the server is down. Nodes are drained, deleted, silent for a while, and restarted with the whole
//! machine. Afterwards nothing is left on the machine.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tests::cluster::kubectl;
use tests::local::LocalCluster;
use tests::server::succeed;
use tests::wait::Wait;

const WAIT: Wait = Wait::MINUTE.strict();

/// A web server on each agent, which answers with its name, or with the address of the client.
const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: NAME, labels: {app: web}}
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: busybox:1.36
    command:
    - sh
    - -c
    - |
      mkdir -p /tmp/cgi-bin
      hostname >/tmp/index.html
      printf '#!/bin/sh\necho\necho "$REMOTE_ADDR"\n' >/tmp/cgi-bin/client
      chmod +x /tmp/cgi-bin/client
      exec httpd -f -p 8080 -h /tmp
---
"#;

const SERVICE: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"#;

struct Cluster {
    local: LocalCluster,
    kubectl: PathBuf,
    folder: tempfile::TempDir,
}

impl Cluster {
    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let output = Command::new(&self.kubectl)
            .arg("--kubeconfig")
            .arg(&self.local.kubeconfig)
            .args(arguments)
            .output()?;

        if !output.status.success() {
            bail!(
                "kubectl {}: {}",
                arguments.join(" "),
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }

        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    fn apply(&self, objects: &str) -> Result<()> {
        let file = self.folder.path().join("objects.yaml");
        std::fs::write(&file, objects)?;
        self.kubectl(&["apply", "-f", &file.to_string_lossy()]).map(drop)
    }

    fn field(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&["get", object, "-o", &format!("jsonpath={{{path}}}")])
    }

    /// What a pod reads from a URL.
    fn fetch(&self, pod: &str, url: &str) -> Result<String> {
        self.kubectl(&["exec", pod, "--", "timeout", "5", "wget", "-qO-", url])
    }

    fn run_web_servers(&self, names: &[(&str, &str)]) -> Result<()> {
        let pods = names
            .iter()
            .map(|(name, node)| PODS.replace("NAME", name).replace("NODE", node));

        self.apply(&(pods.collect::<String>() + SERVICE))?;

        for (name, _) in names {
            self.kubectl(&["wait", "--for=condition=Ready", "pod", name, "--timeout=60s"])?;
        }

        Ok(())
    }
}

#[test]
fn pods_on_different_nodes_reach_each_other() -> Result<()> {
    if let Some(reason) = LocalCluster::unfit() {
        skipped::report!("pods on different nodes reach each other ({reason})");
        return Ok(());
    }

    let began = Instant::now();
    let folder = tempfile::tempdir()?;
    let kubectl = kubectl("1.36", folder.path())?.join("kubectl");
    let grace = vec![("KONTIKI_NODE_MONITOR_GRACE_PERIOD", "20s".to_owned())];
    let local = LocalCluster::create_hosts_with("workers", (1, 2), grace)?;
    eprintln!("3 nodes are Ready after {:?}", began.elapsed());

    let cluster = Cluster {
        local,
        kubectl,
        folder,
    };

    nodes_have_their_own_pods(&cluster)?;
    cluster.run_web_servers(&[("one", "agent-0"), ("two", "agent-1"), ("three", "server-0")])?;
    every_pod_reaches_the_others(&cluster)?;
    pods_work_without_the_server(&cluster)?;
    closed_and_drained_nodes_get_no_pods(&cluster)?;
    a_deleted_node_comes_back(&cluster)?;
    pods_leave_a_silent_node(&cluster)?;
    hosts_are_added_and_removed(&cluster)?;
    the_machine_restarts(&cluster)?;
    let left = cluster.local.delete()?;
    assert!(left.is_empty(), "left behind: {}", left.join("\n"));
    Ok(())
}

fn nodes_have_their_own_pods(cluster: &Cluster) -> Result<()> {
    let nodes: Value = serde_json::from_str(&cluster.kubectl(&["get", "nodes", "-o", "json"])?)?;
    let nodes = nodes["items"].as_array().context("a list")?;

    let mut ranges: Vec<&str> = nodes
        .iter()
        .filter_map(|node| node["spec"]["podCIDR"].as_str())
        .collect();

    ranges.sort_unstable();
    assert_eq!(ranges, ["10.244.0.0/24", "10.244.1.0/24", "10.244.2.0/24"]);
    Ok(())
}

fn every_pod_reaches_the_others(cluster: &Cluster) -> Result<()> {
    let pods = ["one", "two", "three"];

    // The node agent can answer as soon as its certificate has been signed.
    WAIT.block_until("commands run in pods of an agent", || {
        Ok(cluster.kubectl(&["exec", "one", "--", "true"]).is_ok())
    })?;

    for from in pods {
        let own = cluster.field(&format!("pod/{from}"), ".status.podIP")?;

        for to in pods.into_iter().filter(|to| *to != from) {
            let address = cluster.field(&format!("pod/{to}"), ".status.podIP")?;
            assert_eq!(cluster.fetch(from, &format!("http://{address}:8080"))?, to);
            let seen = cluster.fetch(from, &format!("http://{address}:8080/cgi-bin/client"))?;

            assert_eq!(
                seen.trim_matches(['[', ']']).trim_start_matches("::ffff:"),
                own,
                "{to} sees the address of {from}"
            );
        }

        let service = cluster.field("service/web", ".spec.clusterIP")?;

        for host in [service.as_str(), "web", "web.default.svc.cluster.local"] {
            let answer = cluster.fetch(from, &format!("http://{host}"))?;
            assert!(pods.contains(&answer.as_str()), "{from} asks {host}: {answer}");
        }
    }

    Ok(())
}

/// Pods go on while the server is down, and the agents follow it when it is back.
fn pods_work_without_the_server(cluster: &Cluster) -> Result<()> {
    let address = cluster.field("pod/two", ".status.podIP")?;

    let asking = format!(
        "while :; do timeout 2 wget -qO- http://{address}:8080 >>/tmp/answers || echo failed >>/tmp/answers; sleep 0.1; done"
    );

    cluster.kubectl(&[
        "exec",
        "one",
        "--",
        "sh",
        "-c",
        &format!("({asking}) >/dev/null 2>&1 &"),
    ])?;

    cluster.local.kill()?;

    // Long enough for the agents to notice, and for some requests.
    std::thread::sleep(Duration::from_secs(3));
    cluster.local.start(&[])?;
    cluster.run_web_servers(&[("later", "agent-1")])?;
    let answers = cluster.kubectl(&["exec", "one", "--", "cat", "/tmp/answers"])?;
    let count = answers.lines().count();

    assert!(
        count > 10 && answers.lines().all(|line| line == "two"),
        "{count} answers: {answers}"
    );

    for pod in ["one", "two", "three"] {
        assert_eq!(
            cluster.field(&format!("pod/{pod}"), ".status.containerStatuses[0].restartCount")?,
            "0"
        );
    }

    Ok(())
}

/// Pods of a Deployment, of which none tolerates a failed node for long.
const MOVING: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: moving}
spec:
  replicas: 2
  selector: {matchLabels: {app: moving}}
  template:
    metadata: {labels: {app: moving}}
    spec:
      terminationGracePeriodSeconds: 0
      nodeSelector: {moves: here}
      containers: [{name: sleep, image: busybox:1.36, command: [sleep, "1000000"]}]
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 1}
"#;

/// The nodes of the running pods of [`MOVING`] that are not being deleted, without duplicates.
fn nodes_of_moving(cluster: &Cluster) -> Result<Vec<String>> {
    let pods: Value =
        serde_json::from_str(&cluster.kubectl(&["get", "pods", "-l", "app=moving", "-o", "json"])?)?;

    let pods = pods["items"].as_array().context("a list")?;

    let stays =
        |pod: &&Value| pod["metadata"]["deletionTimestamp"].is_null() && pod["status"]["phase"] == "Running";

    let running: Vec<&Value> = pods.iter().filter(stays).collect();

    if running.len() != 2 {
        bail!("{} pods are running", running.len());
    }

    let mut nodes: Vec<String> = running
        .iter()
        .filter_map(|pod| pod["spec"]["nodeName"].as_str())
        .map(str::to_owned)
        .collect();

    nodes.sort();
    nodes.dedup();
    Ok(nodes)
}

fn moves_to(cluster: &Cluster, nodes: &[&str]) -> Result<()> {
    let moved = WAIT.block_until(&format!("the pods are on {nodes:?}"), || {
        Ok(nodes_of_moving(cluster).is_ok_and(|found| found == nodes))
    });

    // The cluster is deleted before anyone can ask it why.
    if moved.is_err() {
        let events = cluster.kubectl(&["events", "--all-namespaces"])?;
        let state = cluster.kubectl(&["get", "nodes,pods", "-o", "wide"])?;
        eprintln!("{events}\n{state}");
    }

    moved
}

fn closed_and_drained_nodes_get_no_pods(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["label", "node", "agent-0", "agent-1", "moves=here"])?;
    cluster.kubectl(&["cordon", "agent-0"])?;
    cluster.apply(MOVING)?;
    moves_to(cluster, &["agent-1"])?;
    cluster.kubectl(&["uncordon", "agent-0"])?;
    cluster.kubectl(&["drain", "agent-1", "--force", "--timeout=60s"])?;
    moves_to(cluster, &["agent-0"])?;
    cluster.kubectl(&["uncordon", "agent-1"]).map(drop)
}

/// The agent registers the node again when it starts, and the node runs pods.
fn a_deleted_node_comes_back(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["delete", "node", "agent-1"])?;
    cluster.local.on_host(&["restart"], "agent-1")?;

    cluster.kubectl(&[
        "wait",
        "--for=condition=Ready",
        "node",
        "agent-1",
        "--timeout=60s",
    ])?;

    cluster.kubectl(&["label", "node", "agent-1", "moves=here"])?;
    cluster.kubectl(&["drain", "agent-0", "--force", "--timeout=60s"])?;
    moves_to(cluster, &["agent-1"])?;
    cluster.kubectl(&["uncordon", "agent-0"]).map(drop)
}

/// A node that does not report is NotReady and tainted. Its pods move when their tolerations end, and the old ones are gone
/// when the node is back.
fn pods_leave_a_silent_node(cluster: &Cluster) -> Result<()> {
    cluster.local.on_host(&["pause"], "agent-1")?;
    moves_to(cluster, &["agent-0"])?;
    let taints = cluster.field("node/agent-1", ".spec.taints[*].key")?;
    assert!(taints.contains("node.kubernetes.io/unreachable"), "{taints}");
    cluster.local.on_host(&["resume"], "agent-1")?;

    cluster.kubectl(&[
        "wait",
        "--for=condition=Ready",
        "node",
        "agent-1",
        "--timeout=60s",
    ])?;

    WAIT.block_until("the node has no taints and the old pods are gone", || {
        let taints = cluster.field("node/agent-1", ".spec.taints")?;
        let pods = cluster.kubectl(&["get", "pods", "-l", "app=moving", "-o", "name"])?;
        Ok(taints.is_empty() && pods.lines().count() == 2)
    })
}

fn hosts_are_added_and_removed(cluster: &Cluster) -> Result<()> {
    succeed(&mut cluster.local.named(&["node", "add", "--role", "server"])?)?;
    cluster.run_web_servers(&[("four", "server-1")])?;

    assert!(
        !cluster
            .fetch("four", "http://web.default.svc.cluster.local")?
            .is_empty()
    );

    cluster.local.on_host(&["node", "remove"], "server-1")?;
    let nodes = cluster.kubectl(&["get", "nodes", "-o", "name"])?;
    assert_eq!(nodes, "node/agent-0\nnode/agent-1\nnode/server-0");
    Ok(())
}

/// After a restart of the machine, nothing of the cluster runs, and its namespaces are gone. It starts with the same addresses
/// and pods.
fn the_machine_restarts(cluster: &Cluster) -> Result<()> {
    let addresses = || {
        cluster.kubectl(&[
            "get",
            "nodes",
            "-o",
            "jsonpath={.items[*].status.addresses[0].address}",
        ])
    };

    let before = addresses()?;
    let name = &cluster.local.name;
    let stopped = cluster.local.command("stop")?.status()?;
    assert!(stopped.success());

    for host in ["server-0", "agent-0", "agent-1"] {
        cluster.local.on_host(&["kill", "--containers"], host)?;

        Command::new("ip")
            .args(["netns", "del", &format!("kontiki-{name}-{host}")])
            .status()?;

        Command::new("umount")
            .arg(cluster.local.folder().join("ns").join(host))
            .status()?;
    }

    Command::new("ip")
        .args(["netns", "del", &cluster.local.outside()])
        .status()?;

    Command::new("umount")
        .arg(cluster.local.folder().join("ns"))
        .status()?;

    cluster.local.start(&[])?;
    assert_eq!(addresses()?, before);
    WAIT.block_until("the pods run again", || Ok(nodes_of_moving(cluster).is_ok()))?;

    WAIT.block_until("commands run in pods", || {
        Ok(cluster.kubectl(&["exec", "deploy/moving", "--", "true"]).is_ok())
    })
}
