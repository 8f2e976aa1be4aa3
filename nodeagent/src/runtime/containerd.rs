//! Operations that CRI has no calls for: the configured pause image and the import of an archive. Both use containerd's own
//! programs.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::RuntimeError;
use crate::cgroups::CgroupDriver;

/// The name with which containerd answers.
pub const NAME: &str = "containerd";
/// containerd's namespace for the containers of CRI.
pub(super) const NAMESPACE: &str = "k8s.io";

/// Says why a node whose runtime has this name cannot do `what`; `None` for containerd.
pub fn needed_to(what: &str, runtime: &str) -> Option<String> {
    (runtime != NAME).then(|| format!("only containerd can {what}, and this node runs {runtime}"))
}

/// Returns the pause image that containerd 1 and CRI-O report with their status.
pub fn pause_image_of_status(info: &HashMap<String, String>) -> Option<String> {
    let config: json_tree::Value = serde_json::from_str(info.get("config")?).ok()?;

    config["sandboxImage"]
        .as_str()
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
}

/// Returns the cgroup driver that containerd 1 reports with its status. As in containerd 2, it is that of the default handler,
/// unless that has another shim than runc's, as gVisor and Kata have.
pub fn cgroup_driver_of_status(info: &HashMap<String, String>) -> Option<CgroupDriver> {
    let config: json_tree::Value = serde_json::from_str(info.get("config")?).ok()?;
    let containerd = &config["containerd"];
    let name = containerd["defaultRuntimeName"].as_str()?;

    let runtimes = &containerd["runtimes"];
    let others = runtimes.as_object().into_iter().flat_map(|all| all.values());
    let mut handlers = std::iter::once(&runtimes[name]).chain(others);

    let with_runc = handlers.find(|handler| {
        let shim = handler["runtimeType"].as_str();
        shim.is_none_or(|shim| shim.starts_with("io.containerd.runc."))
    });

    // A runtime without the option uses the driver cgroupfs.
    let is_systemd = with_runc.is_some_and(|handler| handler["options"]["SystemdCgroup"] == true);

    Some(if is_systemd {
        CgroupDriver::Systemd
    } else {
        CgroupDriver::Cgroupfs
    })
}

/// Returns the pause image of containerd's configuration file. containerd 2 does not report it. The result is `None` if
/// containerd is not installed, for example beside another runtime.
pub async fn configured_pause_image(socket: &Path) -> Option<String> {
    let process = process(socket).await;
    let mut command = Command::new(program(process.as_deref(), "containerd"));

    // A host may run several containerds, each with a file of its own.
    if let Some(process) = &process {
        let arguments = std::fs::read_to_string(process.join("cmdline")).unwrap_or_default();

        if let Some(file) = configuration_of(&arguments) {
            command.arg("--config").arg(process.join("cwd").join(file));
        }
    }

    let output = command
        .args(["config", "dump"])
        .kill_on_drop(true)
        .output()
        .await
        .ok()?;

    pause_image_of_configuration(&String::from_utf8_lossy(&output.stdout))
}

/// Returns a command for the `ctr` that belongs to the containerd at a socket, in the namespace of CRI.
pub async fn ctr(socket: &Path) -> Command {
    let mut command = Command::new(program(process(socket).await.as_deref(), "ctr"));

    command
        .arg("--address")
        .arg(socket)
        .args(["--namespace", NAMESPACE]);

    command
}

/// The directory in /proc of the process that listens on a socket.
async fn process(socket: &Path) -> Option<PathBuf> {
    let pid = tokio::net::UnixStream::connect(socket)
        .await
        .ok()?
        .peer_cred()
        .ok()?
        .pid()?;

    Some(format!("/proc/{pid}").into())
}

/// The program of this name beside that of a process, or else the one on the search path.
fn program(process: Option<&Path>, name: &str) -> PathBuf {
    let own = process.and_then(|process| process.join("exe").read_link().ok());

    own.map(|own| own.with_file_name(name))
        .filter(|file| file.is_file())
        .unwrap_or_else(|| name.into())
}

/// The value of `--config` in a command line of /proc.
fn configuration_of(arguments: &str) -> Option<&str> {
    let mut words = arguments.split('\0');

    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some(("--config" | "-c", file)) => return Some(file),
            None if matches!(word, "--config" | "-c") => return words.next(),
            _ => {}
        }
    }

    None
}

/// Finds `sandbox` in the section of pinned images (version 3), or `sandbox_image` (version 2).
fn pause_image_of_configuration(text: &str) -> Option<String> {
    let mut section = "";

    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
            continue;
        }

        let Some((key, value)) = line.split_once('=') else {
            continue;
        };

        let is_pinned = key.trim() == "sandbox" && section.contains("pinned_images");

        if is_pinned || key.trim() == "sandbox_image" {
            return Some(value.trim().trim_matches(['"', '\'']).to_owned()).filter(|name| !name.is_empty());
        }
    }

    None
}

/// Imports an image archive into containerd's namespace for CRI.
pub async fn import(socket: &Path, archive: Vec<u8>) -> Result<(), RuntimeError> {
    let failed = |why: String| RuntimeError {
        code: tonic::Code::Internal,
        message: format!("`ctr images import` failed: {why}"),
    };

    let mut child = ctr(socket)
        .await
        .args(["images", "import", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| failed(error.to_string()))?;

    let mut input = child.stdin.take().expect("a piped stdin");

    // If ctr ends early, its own message says more than the broken pipe.
    let _ = input.write_all(&archive).await;
    drop(input);

    let output = child
        .wait_with_output()
        .await
        .map_err(|error| failed(error.to_string()))?;

    if output.status.success() {
        return Ok(());
    }

    Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cgroup_driver_is_that_of_the_default_runtime() {
        let driver = |options: &str| {
            let config = format!(
                r#"{{"containerd": {{"defaultRuntimeName": "runc", "runtimes": {{"runc": {{"options": {options}}},
                "other": {{"options": {{"SystemdCgroup": true}}}}}}}}}}"#
            );

            cgroup_driver_of_status(&HashMap::from([("config".to_owned(), config)]))
        };

        assert_eq!(driver(r#"{"SystemdCgroup": true}"#), Some(CgroupDriver::Systemd));

        assert_eq!(
            driver(r#"{"SystemdCgroup": false}"#),
            Some(CgroupDriver::Cgroupfs)
        );

        assert_eq!(driver("null"), Some(CgroupDriver::Cgroupfs));
        assert_eq!(cgroup_driver_of_status(&HashMap::new()), None);
    }

    #[test]
    fn a_default_runtime_with_another_shim_has_the_cgroup_driver_of_runc() {
        let config = r#"{"containerd": {"defaultRuntimeName": "kata", "runtimes": {
            "kata": {"runtimeType": "io.containerd.kata.v2"},
            "runc": {"runtimeType": "io.containerd.runc.v2", "options": {"SystemdCgroup": true}}}}}"#;

        let status = HashMap::from([("config".to_owned(), config.to_owned())]);
        assert_eq!(cgroup_driver_of_status(&status), Some(CgroupDriver::Systemd));
    }

    #[test]
    fn the_file_of_the_configuration_is_found_among_the_arguments() {
        for arguments in ["--config\0/a b", "-c\0/a b", "--log-level\0debug\0--config=/a b"] {
            assert_eq!(
                configuration_of(&format!("containerd\0{arguments}\0")),
                Some("/a b")
            );
        }

        assert_eq!(configuration_of("containerd\0"), None);
    }

    #[test]
    fn the_pause_image_is_found_in_each_version_of_the_configuration() {
        let status = HashMap::from([(
            "config".to_owned(),
            r#"{"sandboxImage": "r/pause:3.6"}"#.to_owned(),
        )]);

        assert_eq!(pause_image_of_status(&status).as_deref(), Some("r/pause:3.6"));
        assert_eq!(pause_image_of_status(&HashMap::new()), None);

        let version_2 = "[plugins.\"io.containerd.grpc.v1.cri\"]\n  sandbox_image = \"r/pause:3.8\"\n";

        assert_eq!(
            pause_image_of_configuration(version_2).as_deref(),
            Some("r/pause:3.8")
        );

        let version_3 = "[plugins.'io.containerd.cri.v1.images'.pinned_images]\n  sandbox = 'r/pause:3.10'\n";

        assert_eq!(
            pause_image_of_configuration(version_3).as_deref(),
            Some("r/pause:3.10")
        );

        assert_eq!(pause_image_of_configuration("[x]\nsandbox = 'y'\n"), None);
    }
}
