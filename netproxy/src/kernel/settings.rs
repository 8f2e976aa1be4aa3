//! Kernel settings for connection tracking and IPVS, with the values of upstream's service proxy. A setting that the
//! machine does not allow to change is reported and otherwise ignored: Services work without it.

use std::path::Path;
use std::{fs, io};

/// Entries of the connection tracking table per CPU.
const ENTRIES_PER_CPU: u64 = 32_768;
const ENTRIES_MIN: u64 = 131_072;
const ENTRIES_MAX: u64 = 1_048_576;
/// Entries per hash bucket at which lookups are still fast.
const ENTRIES_PER_BUCKET: u64 = 4;

const TABLE: &str = "proc/sys/net/netfilter/nf_conntrack_max";
const BUCKETS: &str = "sys/module/nf_conntrack/parameters/hashsize";
/// Seconds until an idle connection is forgotten. An application that does not close its side for a while must not lose
/// the connection, so the second one is longer than the kernel's minute.
const TIMEOUTS: [(&str, u64); 2] = [
    ("proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established", 86_400),
    ("proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait", 3_600),
];
/// Otherwise a packet outside the TCP window is not translated, and its receiver resets the connection.
const LIBERAL: &str = "proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal";
const CONNECTION_REUSE: &str = "proc/sys/net/ipv4/vs/conn_reuse_mode";

/// Sets the size and the timeouts of the connection tracking table.
pub fn tune_connection_tracking() {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    tune(Path::new("/"), cpus as u64);
}

/// Prepares IPVS for clients that reuse a port.
pub fn tune_connection_reuse() {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    if needs_connection_reuse(&release) {
        report(CONNECTION_REUSE, set(Path::new("/"), CONNECTION_REUSE, 0));
    }
}

/// Lets nftables see packets between the pods of this node, which a bridge forwards.
pub fn filter_bridges() {
    for name in
        ["proc/sys/net/bridge/bridge-nf-call-iptables", "proc/sys/net/bridge/bridge-nf-call-ip6tables"]
    {
        if let Err(error) = set(Path::new("/"), name, 1) {
            tracing::error!(setting = name, %error, "NetworkPolicies do not apply between the pods of this node; run: modprobe br_netfilter");
        }
    }
}

/// Keeps the addresses of IPVS's dummy device out of ARP. Otherwise every node would answer for a load balancer.
pub fn hide_dummy_addresses() {
    for (name, value) in
        [("proc/sys/net/ipv4/conf/all/arp_ignore", 1), ("proc/sys/net/ipv4/conf/all/arp_announce", 2)]
    {
        report(name, raise(Path::new("/"), name, value));
    }
}

fn tune(root: &Path, cpus: u64) {
    let entries = (cpus * ENTRIES_PER_CPU).clamp(ENTRIES_MIN, ENTRIES_MAX);
    report(TABLE, raise(root, TABLE, entries));
    report(BUCKETS, raise(root, BUCKETS, entries / ENTRIES_PER_BUCKET));
    report(LIBERAL, set(root, LIBERAL, 1));
    for (name, seconds) in TIMEOUTS {
        report(name, set(root, name, seconds));
    }
}

/// From Linux 4.1 to 5.8, IPVS delays a connection from a port that the client has used before by a second, or sends it to
/// a removed backend, depending on this setting. The second is avoided, as upstream does.
fn needs_connection_reuse(release: &str) -> bool {
    let mut parts = release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
    let version = (parts.next().unwrap_or(0), parts.next().unwrap_or(0));
    ((4, 1)..(5, 9)).contains(&version)
}

/// Changes a setting that is lower. The administrator may have chosen a larger value.
fn raise(root: &Path, name: &str, value: u64) -> io::Result<bool> {
    if current(root, name)? >= value { Ok(false) } else { set(root, name, value) }
}

/// Returns whether the setting had another value.
fn set(root: &Path, name: &str, value: u64) -> io::Result<bool> {
    if current(root, name)? == value {
        return Ok(false);
    }
    fs::write(root.join(name), value.to_string())?;
    Ok(true)
}

fn current(root: &Path, name: &str) -> io::Result<u64> {
    fs::read_to_string(root.join(name))?.trim().parse().map_err(io::Error::other)
}

fn report(name: &str, result: io::Result<bool>) {
    match result {
        Ok(true) => tracing::info!(setting = name, "changed a kernel setting for Services"),
        Ok(false) => {}
        Err(error) => {
            tracing::warn!(setting = name, %error, "cannot change a kernel setting for Services");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates the settings in a directory, tunes them and returns their values. A missing file cannot be created: the
    /// directory only contains those of `before`.
    fn check(name: &str, cpus: u64, before: &[(&str, u64)], after: &[u64]) {
        let root = std::env::temp_dir().join(format!("netproxy-settings-{}-{name}", std::process::id()));
        for (setting, value) in before {
            let path = root.join(setting);
            fs::create_dir_all(path.parent().expect("a folder")).expect("creates the folder");
            fs::write(path, format!("{value}\n")).expect("writes");
        }
        tune(&root, cpus);
        let found: Vec<u64> =
            before.iter().map(|(setting, _)| current(&root, setting).expect("a value")).collect();
        fs::remove_dir_all(&root).expect("removes");
        assert_eq!(found, after, "{name}");
    }

    #[test]
    fn the_table_grows_with_the_machine() {
        let fresh = [(TABLE, 65_536), (BUCKETS, 65_536), (TIMEOUTS[0].0, 432_000), (TIMEOUTS[1].0, 60)];
        check("small", 2, &fresh, &[131_072, 65_536, 86_400, 3_600]);
        check("medium", 16, &fresh, &[524_288, 131_072, 86_400, 3_600]);
        check("large", 128, &fresh, &[1_048_576, 262_144, 86_400, 3_600]);
        check("chosen", 2, &[(TABLE, 2_000_000), (BUCKETS, 500_000)], &[2_000_000, 500_000]);
        // Without the size of the table, the other settings are still changed.
        check("restricted", 2, &fresh[2..], &[86_400, 3_600]);
    }

    #[test]
    fn only_some_kernels_need_connection_reuse() {
        for (release, needed) in
            [("4.0.9", false), ("4.19.0-25-amd64", true), ("5.8.0", true), ("5.9.0", false), ("6.1.0", false)]
        {
            assert_eq!(needs_connection_reuse(release), needed, "{release}");
        }
    }
}
