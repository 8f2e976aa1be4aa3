//! The container runtime and the clients that install.sh has copied from a release.

use std::io::ErrorKind;
use std::path::Path;

const DIR: &str = "/opt/kontiki";
/// install.sh links these into /usr/local/bin on a host that has none.
const CLIENTS: [&str; 2] = ["crictl", "kubectl"];

const FILES: [(&str, &[&str]); 2] = [
    (
        "bin",
        &[
            "containerd",
            "containerd-shim-runc-v2",
            "crictl",
            "ctr",
            "kubectl",
            "runc",
        ],
    ),
    (
        "cni",
        &[
            "bandwidth",
            "bridge",
            "host-local",
            "loopback",
            "portmap",
            "tuning",
        ],
    ),
];

/// Removes the programs, unless they may belong to a package. Other files stay. Returns whether there were any.
pub(super) fn remove() -> std::io::Result<bool> {
    if Path::new("/usr/bin/kontiki").try_exists()? {
        return Ok(false);
    }

    for name in CLIENTS {
        let link = Path::new("/usr/local/bin").join(name);
        let program = Path::new(DIR).join("bin").join(name);

        if link.read_link().is_ok_and(|target| target == program) {
            std::fs::remove_file(link)?;
        }
    }

    let mut were_there = false;

    for (folder, names) in FILES {
        let folder = Path::new(DIR).join(folder);

        for name in names {
            match std::fs::remove_file(folder.join(name)) {
                Ok(()) => were_there = true,
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }

        // Both fail for a folder with other files.
        let _ = std::fs::remove_dir(folder).and_then(|()| std::fs::remove_dir(DIR));
    }

    Ok(were_there)
}
