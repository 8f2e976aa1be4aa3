//! Programs the kernel with `nft`, in the network namespace of this process.

use std::io;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::compile::nftables::{TABLE, TableObjects, syntax};
use crate::model::IpFamily;

/// Runs `nft`.
#[derive(Debug, Default, Clone, Copy)]
pub struct Nft;

/// Directories with administrative tools, which may be missing in the search path of a system service.
const TOOL_FOLDERS: &str = "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin";

impl Nft {
    /// Whether `nft` is new enough to have a random number in the key of a map. That of Ubuntu 22.04 is not.
    pub async fn has_slots(self) -> bool {
        let printed = tool("nft")
            .arg("--version")
            .output()
            .await
            .map(|output| output.stdout)
            .unwrap_or_default();

        let version: Vec<u32> = String::from_utf8_lossy(&printed)
            .split([' ', 'v', '.'])
            .filter_map(|part| part.parse().ok())
            .collect();

        version[..] >= [1, 0, 6][..]
    }

    /// Returns commands that put the clients with an affinity back into those sets of `objects` that the kernel has now.
    pub(crate) async fn affinities(self, family: IpFamily, objects: &TableObjects) -> io::Result<String> {
        let ip = syntax(family).ip;
        let mut script = String::new();

        if objects.sets.is_empty() {
            return Ok(script);
        }

        let output = tool("nft").args(["-j", "list", "sets", ip]).output().await?;

        // Services work without the old entries, and `nft` can be built without JSON.
        let listed: json_tree::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();

        for set in listed["nftables"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|entry| &entry["set"])
        {
            let name = set["name"]
                .as_str()
                .filter(|name| set["table"] == TABLE && objects.sets.contains_key(*name));

            let Some(name) = name else {
                continue;
            };

            let Some(entries) = set["elem"].as_array() else {
                continue;
            };

            for entry in entries {
                if let (Some(client), Some(seconds @ 1..)) =
                    (entry["elem"]["val"].as_str(), entry["elem"]["expires"].as_u64())
                {
                    script.push_str(&format!(
                        "add element {ip} {TABLE} {name} {{ {client} expires {seconds}s }}\n"
                    ));
                }
            }
        }

        Ok(script)
    }

    /// Lets the kernel check a script without changing anything.
    pub(crate) async fn check(self, script: &str) -> io::Result<()> {
        feed(tool("nft").args(["--check", "-f", "-"]), script)
            .await
            .map(drop)
            .map_err(|error| {
                let what = if error.kind() == io::ErrorKind::Other {
                    "nft rejected the rules"
                } else {
                    "cannot run nft"
                };

                io::Error::new(error.kind(), format!("{what}: {error}"))
            })
    }

    /// Executes a script of nftables commands in one transaction.
    pub(crate) async fn apply(self, script: &str) -> io::Result<()> {
        feed(tool("nft").args(["-f", "-"]), script)
            .await
            .map(drop)
            .map_err(|error| match error.kind() {
                io::ErrorKind::Other => io::Error::other(format!("nft rejected the rules: {error}")),
                _ => error,
            })
    }
}

/// A command with an administrative tool. It is killed when the caller stops waiting for it.
pub(crate) fn tool(name: &str) -> Command {
    let path = format!("{}:{TOOL_FOLDERS}", std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new(name);

    command
        .env("PATH", path)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);

    command
}

/// Runs a command of [`tool`] with this input. Returns its output, or its message as the error.
pub(crate) async fn feed(command: &mut Command, input: &str) -> io::Result<String> {
    let mut child = command.stdin(Stdio::piped()).spawn()?;

    child
        .stdin
        .take()
        .expect("a piped stdin")
        .write_all(input.as_bytes())
        .await?;

    let output = child.wait_with_output().await?;

    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    Err(io::Error::other(
        String::from_utf8_lossy(&output.stderr)
            .trim()
            .chars()
            .take(2000)
            .collect::<String>(),
    ))
}
