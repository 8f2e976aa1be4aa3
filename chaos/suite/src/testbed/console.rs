//! The program `kontiki` on the hosts of the clients, with the credentials of the first server.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::Result;
use futures::future::BoxFuture;

use super::host::TestbedHost;
use crate::cluster::{AdminCommands, CommandExit};

/// The commands wait two minutes for a lost server.
const COMMAND_MAX: Duration = Duration::from_secs(150);

pub struct AdminConsole {
    pub folder: PathBuf,
    /// Client and server.
    pub pairs: Vec<(TestbedHost, TestbedHost)>,
}

impl AdminConsole {
    async fn output(&self, server: usize, words: &[&str]) -> Result<Output> {
        let (client, server) = &self.pairs[server];
        let mut command = tokio::process::Command::from(client.command(tests::cluster::kontiki()?));

        command
            .args(words)
            .args(["--server", &server.url(), "--data-dir"])
            .arg(self.folder.join("server-0"));

        command.stdin(Stdio::null()).kill_on_drop(true);
        Ok(tokio::time::timeout(COMMAND_MAX, command.output()).await??)
    }
}

impl AdminCommands for AdminConsole {
    fn run<'a>(&'a self, server: usize, words: &'a [&'a str]) -> BoxFuture<'a, CommandExit> {
        Box::pin(async move {
            let command = format!("kontiki {} on {}", words.join(" "), self.pairs[server].1.name);

            match self.output(server, words).await {
                Ok(Output {
                    status,
                    stdout,
                    stderr,
                }) => CommandExit {
                    code: status.code(),
                    json: serde_json::from_slice(&stdout).unwrap_or_default(),
                    text: format!("{command}: {status}: {}", String::from_utf8_lossy(&stderr).trim()),
                },
                Err(error) => CommandExit {
                    text: format!("{command}: {error}"),
                    ..CommandExit::default()
                },
            }
        })
    }

    fn shared(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }
}
