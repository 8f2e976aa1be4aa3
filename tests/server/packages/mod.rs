//! Each package is installed on a machine without the repository, and a server starts from it.
//!
//! The machine has a copy-on-write view of this one's root directory, or the container image as its root, and a network of its
//! own.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tests::cluster::kontiki;
use tests::hosts::Hosts;

/// Turns new namespaces into the machine, and runs the commands after the second argument in it.
const MACHINE: &str = r#"
set -e
mount --make-rprivate /
mount -t tmpfs tmpfs "$0"
mkdir "$0/changes" "$0/work" "$0/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$0/changes,workdir=$0/work" "$0/root"
mount -t proc proc "$0/root/proc"
mount --bind /dev "$0/root/dev"
mount --bind "$1" "$0/root/mnt"
mount -t tmpfs tmpfs "$0/root/run"
mount -t tmpfs tmpfs "$0/root$2"
# The real machine may have an installation. Inside the view, no link leads to the real files.
chroot "$0/root" sh -c 'rm -rf /etc/kontiki /etc/systemd/system/kontiki* /var/lib/kontiki* /opt/kontiki /usr/bin/kontiki /usr/local/bin/kontiki'
exec chroot "$0/root" sh -ec "$3"
"#;

/// Starts a server without a worker node, uses it, and stops it.
const SERVE: &str = r#"
cd /
kontiki server --no-agent 2>/run/log &
until [ -e /etc/kontiki/kubeconfig ]; do kill -0 $! || { cat /run/log; exit 1; }; sleep 0.1; done
kontiki member list
kontiki token create --uses 2
kontiki cert list
kill $!
wait $!
"#;

/// The same with the container image, which has no shell: unpacked, with the program as the first process.
const IMAGE: &str = r#"
set -e
mount --make-rprivate /
mount -t tmpfs tmpfs "$0"
mkdir "$0/image" "$0/root"
tar -C "$0/image" -xf "$1"
for blob in "$0"/image/blobs/sha256/*; do if gzip -t "$blob" 2>/dev/null; then tar -C "$0/root" -xzf "$blob"; fi; done
mkdir -p "$0/root/proc" "$0/root/dev"
mount -t proc proc "$0/root/proc"
mount --bind /dev "$0/root/dev"
chroot "$0/root" /usr/bin/kontiki server --no-agent 2>"$0/log" &
until [ -e "$0/root/etc/kontiki/kubeconfig" ]; do kill -0 $! || { cat "$0/log"; exit 1; }; sleep 0.1; done
chroot "$0/root" /usr/bin/kontiki member list
kill $!
wait $!
"#;

struct Packages {
    hosts: Hosts,
    folder: tempfile::TempDir,
}

impl Packages {
    fn file(&self, end: &str) -> Result<PathBuf> {
        let files = std::fs::read_dir(self.folder.path().join("packages"))?.flatten();

        let found = files
            .map(|file| file.path())
            .find(|path| path.to_string_lossy().ends_with(end));

        found.with_context(|| format!("no package {end}"))
    }

    fn run(&self, script: &str, arguments: &[&Path]) -> Result<String> {
        let scratch = tempfile::tempdir()?;
        let mut command = self.hosts.command(0, Path::new("unshare"));

        command.args([
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "timeout",
            "120",
            "sh",
            "-c",
            script,
        ]);

        let output = command
            .arg(scratch.path())
            .args(arguments)
            .stdin(Stdio::null())
            .output()?;

        let said = format!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );

        if !output.status.success() {
            bail!("{}: {said}", output.status);
        }

        Ok(said)
    }

    /// Runs commands where the packages are in /mnt.
    fn on_machine(&self, commands: &str) -> Result<String> {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR"))
            .parent()
            .context("tests/ is in the root")?;

        let packages = self.folder.path().join("packages");
        self.run(MACHINE, &[&packages, repository, Path::new(commands)])
    }

    /// Runs the installation, and starts a server.
    fn install(&self, installation: &str) -> Result<()> {
        let said = self.on_machine(&format!("{installation}\n{SERVE}"))?;

        assert!(
            said.contains("leader") && said.contains("KT1.") && said.contains("kube-apiserver"),
            "{said}"
        );

        Ok(())
    }
}

/// Builds the release once. Small programs stand for the container runtime.
fn build(folder: &Path) -> Result<()> {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let runtime = folder.join("runtime");

    let package = || -> Result<_> {
        let mut command = Command::new("sh");

        command
            .arg(repository.join("packaging/build"))
            .arg("--fast")
            .arg("--binary")
            .arg(kontiki()?);

        command
            .arg("--runtime")
            .arg(&runtime)
            .arg("--output")
            .arg(folder.join("packages"));

        let output = command.output()?;

        Ok((
            output.status.code(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        ))
    };

    std::fs::create_dir_all(runtime.join("below"))?;

    for name in [
        "containerd",
        "containerd-shim-runc-v2",
        "ctr",
        "runc",
        "bridge",
        "host-local",
        "loopback",
        "kubectl",
        "crictl",
    ] {
        std::fs::copy("/bin/true", runtime.join(name))?;
    }

    let (code, said) = package()?;

    assert!(
        code == Some(6) && said.contains("has no program portmap"),
        "{code:?} {said}"
    );

    std::fs::copy("/bin/true", runtime.join("below/portmap"))?;
    let (code, said) = package()?;
    assert_eq!(code, Some(0), "{said}");

    for (file, copy) in [
        ("tests/scripts/programs/systemctl", "programs/systemctl"),
        ("tests/scripts/kubelet.yaml", "kubelet.yaml"),
        ("tests/server/packages/outcomes.sh", "outcomes.sh"),
        ("packaging/action/start", "action/start"),
        ("packaging/action/stop", "action/stop"),
    ] {
        let copy = folder.join("packages").join(copy);
        std::fs::create_dir_all(copy.parent().context("it is in a folder")?)?;
        std::fs::copy(repository.join(file), copy)?;
    }

    Ok(())
}

fn check_lists(packages: &Packages) -> Result<()> {
    let sums = std::fs::read_to_string(packages.file("SHA256SUMS")?)?;

    for end in [
        "install.sh",
        ".deb",
        ".rpm",
        ".tar.gz",
        "64.oci.tar",
        ".dev.oci.tar",
        ".upgrade.oci.tar",
        ".cdx.json",
    ] {
        assert!(sums.lines().any(|line| line.ends_with(end)), "no {end} in {sums}");
    }

    let list: Value = serde_json::from_slice(&std::fs::read(packages.file(".cdx.json")?)?)?;
    let components = list["components"].as_array().context("a list of components")?;

    let find = |name: &str| {
        components
            .iter()
            .find(|one| one["name"] == name)
            .unwrap_or(&Value::Null)
    };

    let tokio = find("tokio");
    assert_eq!(tokio["licenses"][0]["expression"], "MIT");

    assert_eq!(
        tokio["purl"],
        format!(
            "pkg:cargo/tokio@{}",
            tokio["version"].as_str().context("a version")?
        )
    );

    let source = |name: &str| find(name)["properties"][0]["value"].as_str();

    assert_eq!(
        ["sled", "runc", "glibc", "nftables", "criterion", "apiserver"].map(source),
        [
            Some("crate"),
            Some("bundled"),
            Some("host"),
            Some("host"),
            None,
            None
        ]
    );

    Ok(())
}

#[test]
fn a_release_has_verified_programs_and_a_signature_that_an_upgrade_checks() -> Result<()> {
    let script = ["-x", "tests/server/packages/publishing.sh"];

    succeeds(Command::new("sh").args(script).arg(kontiki()?))
}

#[test]
fn functions_are_linked_in_the_order_of_their_first_calls() -> Result<()> {
    succeeds(Command::new("bash").args(["-x", "tests/scripts/order.sh"]))
}

/// Runs a script in the repository.
fn succeeds(script: &mut Command) -> Result<()> {
    let output = script
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .stdin(Stdio::null())
        .output()?;

    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stderr),
        String::from_utf8_lossy(&output.stdout)
    );

    Ok(())
}

#[test]
fn a_server_starts_from_each_package() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("a server starts from each package ({reason})");
        return Ok(());
    }

    let packages = Packages {
        hosts: Hosts::make(1)?,
        folder: tempfile::tempdir()?,
    };

    build(packages.folder.path())?;
    check_lists(&packages)?;

    let installed = "[ \"$(command -v kontiki)\" = /usr/bin/kontiki ]; [ -x /opt/kontiki/bin/runc ]";

    packages
        .install(&format!(
            "dpkg --force-unsafe-io --install /mnt/*.deb; {installed}"
        ))
        .context("deb")?;

    packages
        .install(&format!("rpm --install --nodeps /mnt/*.rpm; {installed}"))
        .context("rpm")?;

    packages
        .install("tar -C /tmp -xzf /mnt/*.tar.gz; /tmp/kontiki-*/install.sh; [ -x /usr/local/bin/kontiki ]")
        .context("archive")?;

    let said = packages
        .run(IMAGE, &[&packages.file("64.oci.tar")?])
        .context("container image")?;

    assert!(said.contains("leader"), "{said}");
    let image = packages.file(".dev.oci.tar")?;

    packages
        .run(include_str!("dev-image.sh"), &[&image, &kontiki()?])
        .context("image of kontiki dev")?;

    packages
        .on_machine(include_str!("install.sh"))
        .context("install.sh")
        .map(drop)
}
