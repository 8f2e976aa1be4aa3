//! The containers of a local cluster, seen in the machine's list of processes and through node ports.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::host::TestbedHost;
use crate::cluster::{AdminCommands, IDENTITY, NODE_PORT, NodeObserver};
use crate::history::EntryOutcome;

const VISIT_MAX: Duration = Duration::from_millis(500);
/// More than the two attempts of five seconds that the resolver of a pod makes.
const PAGE_MAX: Duration = Duration::from_secs(12);

pub struct ContainerObserver {
    /// The name of the cluster, which is part of the cgroups of its containers.
    pub cluster: String,
    pub client: TestbedHost,
    pub nodes: Vec<TestbedHost>,
    pub commands: Arc<dyn AdminCommands>,
}

impl ContainerObserver {
    async fn get_within(&self, node: usize, port: u16, path: &str, limit: Duration) -> EntryOutcome {
        let asking = async move {
            let mut stream = self.client.connect(&self.nodes[node], port).await?;
            let request = format!("GET {path} HTTP/1.0\r\nHost: chaos.example\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;

            let mut answer = String::new();
            stream.read_to_string(&mut answer).await?;
            anyhow::Ok(answer.ends_with("works\n"))
        };

        if matches!(tokio::time::timeout(limit, asking).await, Ok(Ok(true))) {
            EntryOutcome::Ok
        } else {
            EntryOutcome::Failed
        }
    }

    /// The pod of a process, and its cgroup, which tells the containers apart.
    fn identity(&self, process: &Path) -> Option<(String, String)> {
        let command = std::fs::read_to_string(process.join("cmdline")).ok()?;
        let pod = command.split('\0').skip_while(|word| *word != IDENTITY).nth(1)?;
        let cgroup = std::fs::read_to_string(process.join("cgroup")).ok()?;

        let own = cgroup
            .lines()
            .find(|line| line.contains(&format!("/{}/", self.cluster)))?;

        Some((pod.to_owned(), own.rsplit('/').next()?.to_owned()))
    }
}

impl NodeObserver for ContainerObserver {
    fn identities(&self) -> Vec<String> {
        let processes = std::fs::read_dir("/proc")
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());

        let found: Vec<PathBuf> = processes
            .filter(|process| self.identity(process).is_some())
            .collect();

        // Those that a second look finds again were running at the same time: between the two looks.
        let running: BTreeSet<_> = found
            .iter()
            .filter_map(|process| self.identity(process))
            .collect();

        running.into_iter().map(|(pod, _)| pod).collect()
    }

    fn commands(&self) -> Option<Arc<dyn AdminCommands>> {
        Some(self.commands.clone())
    }

    fn listen(&self) -> anyhow::Result<tokio::net::TcpListener> {
        let socket = self.client.socket()?;
        socket.bind((self.client.address, 0).into())?;
        Ok(socket.listen(16)?)
    }

    fn visit(&self, attempt: u64) -> BoxFuture<'_, EntryOutcome> {
        Box::pin(self.get_within(attempt as usize % self.nodes.len(), NODE_PORT, "/", VISIT_MAX))
    }

    fn count(&self) -> usize {
        self.nodes.len()
    }

    fn get<'a>(&'a self, node: usize, port: u16, path: &'a str) -> BoxFuture<'a, EntryOutcome> {
        Box::pin(self.get_within(node, port, path, PAGE_MAX))
    }
}
