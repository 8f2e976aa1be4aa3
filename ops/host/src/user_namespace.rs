//! What root may not do in a container, such as an unprivileged one of Proxmox or Incus. It has every capability there, but only
//! for its own user namespace, so trials decide and not the capabilities.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use command::shell;

const APPARMOR: &str = "/sys/kernel/security/apparmor";

/// Whether this process is in another user namespace than the first one, which maps all ids to themselves.
pub(crate) fn is_inside() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]))
}

/// Whether a process that this one starts can lower its OOM score.
pub fn may_lower_oom_scores() -> bool {
    static ANSWER: LazyLock<bool> = LazyLock::new(|| {
        let mut trial = Command::new("sh");

        trial
            .args(["-c", "echo -999 >/proc/self/oom_score_adj"])
            .env("PATH", shell::path());

        trial.output().is_ok_and(|output| output.status.success())
    });

    *ANSWER
}

/// Whether containerd can load AppArmor profiles. Without that permission, it would start no container.
pub fn has_apparmor() -> bool {
    let folder = Path::new(APPARMOR);

    if !is_inside() {
        return folder.exists();
    }

    // Incus gives a container a namespace of AppArmor with profiles of its own.
    let is_stacked =
        std::fs::read_to_string(folder.join(".ns_stacked")).is_ok_and(|text| text.trim() == "yes");
    is_stacked && std::fs::File::open(folder.join("profiles")).is_ok()
}
