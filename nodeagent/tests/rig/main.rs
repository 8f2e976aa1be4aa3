//! The whole agent with a real containerd in its own network namespace, and an in-memory API.
//!
//! The test needs root, containerd, runc, the CNI plugins and a static busybox, and reports when it is skipped. The
//! outer run creates the namespaces and starts the test again inside them.

mod api;
mod image;
mod pki;
mod pulls;
mod registry;
mod resize;
mod rules;
mod server;
mod slices;
mod story;

use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variable with the working directory. Only the inner run has it.
const INSIDE: &str = "KONTIKI_RIG_DIR";

#[test]
fn pods_live_and_die_on_containerd() {
    on_a_host("pods_live_and_die_on_containerd", story::run);
}

#[test]
fn images_come_from_mirrors_registries_and_archives() {
    on_a_host("images_come_from_mirrors_registries_and_archives", |dir| {
        story::play(pulls::run(dir))
    });
}

/// Runs `steps` inside new namespaces. `test` is the name of the caller.
fn on_a_host(test: &str, steps: fn(&Path)) {
    if let Some(dir) = std::env::var_os(INSIDE) {
        return steps(Path::new(&dir));
    }

    if let Some(missing) = missing() {
        return skip(&missing);
    }

    let dir = tempfile::Builder::new()
        .prefix("rig")
        .tempdir()
        .expect("a directory");

    let host = Host::up(dir.path());
    let mount = format!("--mount={}/ns/mnt", dir.path().display());

    let status = Command::new("nsenter")
        .args([&format!("--net=/run/netns/kr-{}", host.name()), &mount, "--"])
        .arg(std::env::current_exe().expect("a path"))
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, dir.path())
        .status()
        .expect("nsenter runs");

    assert!(status.success(), "the run inside the namespaces failed");
}

/// Runs in the virtual machine of `tests/vm/run-program --systemd`, which sets the variable.
#[test]
fn systemd_pods_have_slices() {
    match std::env::var_os("KONTIKI_TEST_SYSTEMD") {
        Some(_) => slices::run(),
        None => skip("the virtual machine of tests/vm/run-program --systemd"),
    }
}

/// Returns a missing requirement of the test.
fn missing() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("root".into());
    }

    let needed = ["/usr/lib/cni/bridge", "/usr/lib/cni/portmap", "/bin/busybox"];

    let found = |name: &str| {
        ["/usr/bin", "/usr/sbin", "/bin", "/sbin"]
            .iter()
            .any(|dir| Path::new(dir).join(name).exists())
    };

    let programs = ["containerd", "runc", "ctr", "nsenter", "ip"];

    let path = needed
        .into_iter()
        .find(|path| !Path::new(path).exists())
        .map(str::to_owned);

    path.or_else(|| {
        programs
            .into_iter()
            .find(|program| !found(program))
            .map(str::to_owned)
    })
}

fn skip(missing: &str) {
    skipped::report!("the test with containerd needs {missing}");
}

struct Host {
    dir: PathBuf,
}

impl Host {
    fn up(dir: &Path) -> Self {
        let images = dir.join("images");
        std::fs::create_dir_all(&images).expect("a directory");
        image::write(&images.join("box.tar"), "docker.io/library/box:1", &["/bin/sh"]).expect("an image");
        image::write_files(&images.join("files.tar"), "docker.io/library/files:1", 70).expect("an image");
        let host = Host { dir: dir.to_owned() };

        assert!(
            host.script("up"),
            "the namespaces and containerd cannot be started"
        );

        host
    }

    fn name(&self) -> String {
        self.dir
            .file_name()
            .expect("a name")
            .to_string_lossy()
            .into_owned()
    }

    fn script(&self, verb: &str) -> bool {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/rig/host.sh");

        Command::new("sh")
            .args([script, verb])
            .arg(&self.dir)
            .status()
            .is_ok_and(|status| status.success())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.script("down");
    }
}
