//! SELinux on this host. The runtime labels containers and their volumes; the agent only labels its own directories.

use std::io::Write as _;
use std::path::Path;

use rustix::fs::{XattrFlags, lsetxattr};

/// Whether the kernel has loaded a policy. Until it has, every process has the context `kernel`.
pub fn is_enabled() -> bool {
    let context = || std::fs::read_to_string("/proc/self/attr/current");

    Path::new("/sys/fs/selinux/enforce").exists()
        && context().is_ok_and(|context| context.trim_end_matches(['\0', '\n']) != "kernel")
}

/// Whether the policy has the type of containers. Without it, a runtime that uses SELinux starts no container.
pub fn knows_containers() -> bool {
    let file = std::fs::File::options()
        .write(true)
        .open("/sys/fs/selinux/context");

    file.and_then(|mut file| file.write_all(b"system_u:system_r:container_t:s0"))
        .is_ok()
}

/// Gives a directory a type, which the files that are created in it inherit. A failure is logged.
pub fn label(path: &Path, kind: &str) {
    let context = format!("system_u:object_r:{kind}:s0");

    if let Err(error) = lsetxattr(path, "security.selinux", context.as_bytes(), XattrFlags::empty()) {
        tracing::warn!(path = %path.display(), context, %error, "failed to set the SELinux context");
    }
}
