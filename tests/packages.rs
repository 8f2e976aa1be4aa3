//! Each package is installed on a machine without the repository, and a server starts from it.
//!
//! The machine has a copy-on-write view of this one's root directory, or the container image as its root, and a network of its
//! own.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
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
for blob in "$0"/image/blobs/sha256/*; do ! gzip -t "$blob" 2>/dev/null || tar -C "$0/root" -xzf "$blob"; done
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
        let found = files.map(|file| file.path()).find(|path| path.to_string_lossy().ends_with(end));
        found.with_context(|| format!("no package {end}"))
    }

    fn run(&self, script: &str, arguments: &[&Path]) -> Result<String> {
        let scratch = tempfile::tempdir()?;
        let mut command = self.hosts.command(0, Path::new("unshare"));
        command.args(["--mount", "--pid", "--fork", "--kill-child", "timeout", "120", "sh", "-c", script]);
        let output = command.arg(scratch.path()).args(arguments).stdin(Stdio::null()).output()?;
        let said =
            format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        if !output.status.success() {
            bail!("{}: {said}", output.status);
        }
        Ok(said)
    }

    /// Runs the installation where the packages are in /mnt, and starts a server.
    fn install(&self, installation: &str) -> Result<()> {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("tests/ is in the root")?;
        let commands = format!("{installation}\n{SERVE}");
        let packages = self.folder.path().join("packages");
        let said = self.run(MACHINE, &[&packages, repository, Path::new(&commands)])?;
        assert!(
            said.contains("leader") && said.contains("KT1.") && said.contains("kube-apiserver"),
            "{said}"
        );
        Ok(())
    }
}

#[test]
fn a_server_starts_from_each_package() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        eprintln!("skipped: a server starts from each package ({reason})");
        return Ok(());
    }
    let packages = Packages { hosts: Hosts::make(1)?, folder: tempfile::tempdir()? };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/package");
    let mut command = Command::new("sh");
    command.arg(script).arg("--binary").arg(kontiki()?);
    command.arg("--output").arg(packages.folder.path().join("packages"));
    let built = command.output()?;
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));

    packages
        .install("dpkg --install /mnt/*.deb; [ \"$(command -v kontiki)\" = /usr/bin/kontiki ]")
        .context("deb")?;
    packages.install("rpm --install --nodeps /mnt/*.rpm; [ -x /usr/bin/kontiki ]").context("rpm")?;
    packages
        .install("tar -C /tmp -xzf /mnt/*.tar.gz; /tmp/kontiki-*/install.sh; [ -x /usr/local/bin/kontiki ]")
        .context("archive")?;
    let said = packages.run(IMAGE, &[&packages.file(".oci.tar")?]).context("container image")?;
    assert!(said.contains("leader"), "{said}");
    Ok(())
}
