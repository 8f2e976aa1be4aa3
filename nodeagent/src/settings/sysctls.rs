//! The patterns of `allowedUnsafeSysctls`: a name, or the beginning of names followed by `*`.

/// The parameters of an IPC namespace, and the beginnings that only they have.
const OF_IPC: &str = "kernel.sem kernel.shm kernel.shmall kernel.shmmax kernel.shmmni kernel.shm_rmid_forced \
    kernel.msg kernel.msgmax kernel.msgmnb kernel.msgmni";

/// Refuses a pattern for parameters that all pods of a host share.
pub(super) fn check(pattern: &str) -> Result<(), String> {
    let start = pattern.strip_suffix('*').unwrap_or(pattern).replace('/', ".");

    if !start
        .chars()
        .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "._-".contains(letter))
    {
        return Err(format!(
            "allowedUnsafeSysctls: {pattern:?} must be a name, or the beginning of one followed by *"
        ));
    }

    if start.starts_with("net.")
        || start.starts_with("fs.mqueue.")
        || OF_IPC.split(' ').any(|name| name == start)
    {
        return Ok(());
    }

    Err(format!(
        "allowedUnsafeSysctls: the sysctls {pattern:?} are not known to be namespaced; use net.*, fs.mqueue.*, kernel.sem, \
         kernel.shm* or kernel.msg*"
    ))
}

/// Whether a pattern includes a name. Both have dots as separators.
pub(crate) fn includes(pattern: &str, name: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(pattern == name, |start| name.starts_with(start))
}
