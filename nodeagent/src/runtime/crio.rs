//! Reads CRI-O's settings for CNI. Its status omits them, and it serves its whole configuration over HTTP on the socket of CRI.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use json_tree::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The name with which CRI-O answers.
pub const NAME: &str = "cri-o";
/// The status of the node waits for the response.
const RESPONSE_MAX: Duration = Duration::from_secs(5);
/// The default configuration has less than 10 KiB.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Whether these are the details of CRI-O's status.
pub(super) fn has_written(info: &HashMap<String, String>) -> bool {
    let config = info
        .get("config")
        .and_then(|text| serde_json::from_str::<Value>(text).ok());

    config.is_some_and(|config| !config["crio"].is_null())
}

/// Returns the folders for CNI in the form of containerd's detail `cniconfig`; `None` if CRI-O does not tell them.
pub(super) async fn cni_folders(socket: &Path) -> Option<String> {
    let response = tokio::time::timeout(RESPONSE_MAX, configuration(socket)).await;
    let text = response.ok()?.ok()?;
    Some(cni_folders_of(&text)?.to_string())
}

/// With HTTP 1.0, the body has no chunks, and ends with the connection.
async fn configuration(socket: &Path) -> io::Result<String> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(b"GET /config HTTP/1.0\r\n\r\n").await?;
    let mut text = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut text).await?;
    Ok(text)
}

/// CRI-O writes each setting on one line, where strings and lists have the same form as in JSON.
fn cni_folders_of(configuration: &str) -> Option<Value> {
    let setting = |name: &str| -> Option<Value> {
        let mut settings = configuration.lines().filter_map(|line| line.split_once('='));
        let (_, value) = settings.find(|(key, _)| key.trim() == name)?;
        serde_json::from_str(value).ok()
    };

    let plugins = setting("plugin_dirs")?;
    let networks = setting("network_dir")?;
    Some(json!({"PluginDirs": plugins, "PluginConfDir": networks}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_folders_for_cni_are_found_in_the_configuration() {
        let response = "HTTP/1.0 200 OK\r\n\r\n[crio]\n  [crio.network]\n    cni_default_network = \"\"\n    \
                        network_dir = \"/etc/cni/net.d/\"\n    plugin_dirs = [\"/a\", \"/b=c\"]\n";

        assert_eq!(
            cni_folders_of(response),
            Some(json!({"PluginDirs": ["/a", "/b=c"], "PluginConfDir": "/etc/cni/net.d/"}))
        );

        assert_eq!(cni_folders_of("HTTP/1.0 404 Not Found\r\n\r\n"), None);
    }
}
