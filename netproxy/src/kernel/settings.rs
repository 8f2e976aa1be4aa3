//! Kernel settings for forwarding, bridges, connection tracking and IPVS. The last two have at least the values of upstream's service
//! proxy; if the machine does not allow to change them, that is reported and otherwise ignored: Services work without them.
//!
//! Upstream: `pkg/proxy/conntrack`, `pkg/proxy/ipvs`.

use std::path::Path;
use std::{fs, io};

use crate::model::IpFamily;

/// Entries of the connection tracking table per CPU.
const ENTRIES_PER_CPU: u64 = 32_768;
const ENTRIES_MIN: u64 = 131_072;
const ENTRIES_MAX: u64 = 1_048_576;
/// Entries per hash bucket at which lookups are still fast.
const ENTRIES_PER_BUCKET: u64 = 4;

const TABLE: &str = "proc/sys/net/netfilter/nf_conntrack_max";
const BUCKETS: &str = "sys/module/nf_conntrack/parameters/hashsize";

/// The least seconds until an idle connection is forgotten; the kernel's own five days stay. An application that does not close
/// its side for a while must not lose the connection, so the second one is longer than the kernel's minute.
const TIMEOUTS: [(&str, u64); 2] = [
    (
        "proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established",
        86_400,
    ),
    (
        "proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait",
        3_600,
    ),
];

/// Otherwise a packet outside the TCP window is not translated, and its receiver resets the connection.
const LIBERAL: &str = "proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal";
const CONNECTION_REUSE: &str = "proc/sys/net/ipv4/vs/conn_reuse_mode";

/// Sets the size and the timeouts of the connection tracking table.
pub fn tune_connection_tracking() {
    // The table serves the whole host, whichever CPUs this process may use.
    let online = fs::read_to_string("/proc/stat").unwrap_or_default();

    let cpus = online
        .lines()
        .skip(1)
        .take_while(|line| line.starts_with("cpu"))
        .count();

    tune(Path::new("/"), cpus as u64);
}

/// The seconds for which connection tracking keeps an idle TCP connection: an open one, and one that one side has closed.
pub(crate) fn tracking_timeouts() -> [u64; 2] {
    TIMEOUTS.map(|(name, least)| current(Path::new("/"), name).unwrap_or(least).max(least))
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
    for error in [IpFamily::V4, IpFamily::V6]
        .into_iter()
        .filter_map(|family| filter_bridge(family).err())
    {
        tracing::error!(%error, "NetworkPolicies do not apply between the pods of this node; run: modprobe br_netfilter");
    }
}

/// As [`filter_bridges`], for one family. Replies from a backend on the same bridge need it to get the Service's address.
pub(crate) fn filter_bridge(family: IpFamily) -> io::Result<()> {
    switch_on(match family {
        IpFamily::V4 => "proc/sys/net/bridge/bridge-nf-call-iptables",
        IpFamily::V6 => "proc/sys/net/bridge/bridge-nf-call-ip6tables",
    })
}

/// Lets the host forward packets.
pub(crate) fn forward(family: IpFamily) -> io::Result<()> {
    const IPV6: &str = "proc/sys/net/ipv6/conf/all/forwarding";

    if family == IpFamily::V4 {
        return switch_on("proc/sys/net/ipv4/ip_forward");
    }

    // With forwarding, the kernel drops the default routes that routers have advertised, unless the device has this value.
    if current(Path::new("/"), IPV6)? == 0 {
        for device in advertised(&fs::read_to_string("/proc/thread-self/net/ipv6_route")?) {
            set(
                Path::new("/"),
                &format!("proc/sys/net/ipv6/conf/{device}/accept_ra"),
                2,
            )?;
        }
    }

    switch_on(IPV6)
}

/// The devices with a default route that the kernel has from a router's advertisement.
fn advertised(routes: &str) -> impl Iterator<Item = &str> {
    /// RTF_DEFAULT and RTF_ADDRCONF.
    const FLAGS: u32 = 0x5_0000;

    routes.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(8);
        let flags = u32::from_str_radix(words.next()?, 16).ok()?;
        words.next().filter(|_| flags & FLAGS == FLAGS)
    })
}

fn switch_on(name: &str) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("cannot set /{name}: {error}"));

    if raise(Path::new("/"), name, 1).map_err(named)? {
        tracing::info!(setting = name, "changed a kernel setting for pods");
    }

    Ok(())
}

/// Keeps the addresses of IPVS's dummy device out of ARP. Otherwise every node would answer for a load balancer.
pub fn hide_dummy_addresses() {
    for (name, value) in [
        ("proc/sys/net/ipv4/conf/all/arp_ignore", 1),
        ("proc/sys/net/ipv4/conf/all/arp_announce", 2),
    ] {
        report(name, raise(Path::new("/"), name, value));
    }
}

fn tune(root: &Path, cpus: u64) {
    let entries = (cpus * ENTRIES_PER_CPU).clamp(ENTRIES_MIN, ENTRIES_MAX);
    report(TABLE, raise(root, TABLE, entries));
    report(BUCKETS, raise(root, BUCKETS, entries / ENTRIES_PER_BUCKET));
    report(LIBERAL, set(root, LIBERAL, 1));

    for (name, seconds) in TIMEOUTS {
        report(name, raise(root, name, seconds));
    }
}

/// From Linux 4.1 to 5.8, IPVS delays a connection from a port that the client has used before by a second, or sends it to
/// a removed backend, depending on this setting. The second is avoided, as upstream does.
fn needs_connection_reuse(release: &str) -> bool {
    ((4, 1)..(5, 9)).contains(&version(release))
}

/// Whether rules at the hook `postrouting` see the input device of a packet, as they do since Linux 5.5. Otherwise they take
/// the packets that IPVS sends on for the node's own, to which no NetworkPolicy applies.
pub(super) fn shows_input_device() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    version(&release) >= (5, 5)
}

/// The first two numbers of the kernel's release.
fn version(release: &str) -> (u32, u32) {
    let mut parts = release
        .split(['.', '-'])
        .map_while(|part| part.parse::<u32>().ok());

    (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
}

/// Changes a setting that is lower. The administrator may have chosen a larger value.
fn raise(root: &Path, name: &str, value: u64) -> io::Result<bool> {
    if current(root, name)? >= value {
        Ok(false)
    } else {
        set(root, name, value)
    }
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
    fs::read_to_string(root.join(name))?
        .trim()
        .parse()
        .map_err(io::Error::other)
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

        let found: Vec<u64> = before
            .iter()
            .map(|(setting, _)| current(&root, setting).expect("a value"))
            .collect();

        fs::remove_dir_all(&root).expect("removes");
        assert_eq!(found, after, "{name}");
    }

    #[test]
    fn the_table_grows_with_the_machine() {
        let fresh = [
            (TABLE, 65_536),
            (BUCKETS, 65_536),
            (TIMEOUTS[0].0, 432_000),
            (TIMEOUTS[1].0, 60),
        ];

        check("small", 2, &fresh, &[131_072, 65_536, 432_000, 3_600]);
        check("medium", 16, &fresh, &[524_288, 131_072, 432_000, 3_600]);
        check("large", 128, &fresh, &[1_048_576, 262_144, 432_000, 3_600]);
        check("short", 2, &[(TIMEOUTS[0].0, 600)], &[86_400]);

        check(
            "chosen",
            2,
            &[(TABLE, 2_000_000), (BUCKETS, 500_000)],
            &[2_000_000, 500_000],
        );

        // Without the size of the table, the other settings are still changed.
        check("restricted", 2, &fresh[2..], &[432_000, 3_600]);
    }

    #[test]
    fn only_devices_with_an_advertised_default_route_keep_accepting_advertisements() {
        let route = |flags: &str, device: &str| {
            format!("0 00 0 00 fe80 00000400 00000001 00000000 {flags} {device:>8}\n")
        };

        let routes = route("00450003", "eth0") + &route("00000003", "eth1") + &route("00040001", "cni0");
        assert_eq!(advertised(&routes).collect::<Vec<_>>(), ["eth0"]);
    }

    #[test]
    fn only_some_kernels_need_connection_reuse() {
        for (release, needed) in [
            ("4.0.9", false),
            ("4.19.0-25-amd64", true),
            ("5.8.0", true),
            ("5.9.0", false),
            ("6.1.0", false),
        ] {
            assert_eq!(needs_connection_reuse(release), needed, "{release}");
        }
    }
}
