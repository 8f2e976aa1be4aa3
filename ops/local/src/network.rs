//! Creates the network and mount namespaces of a host, so that a node does not change the machine's own configuration.
//!
//! A host has one interface, connected to the switch's bridge. It has a route for the Service range, because without one
//! the kernel rejects packets to a Service address before any rule sees them. [`super::egress`] adds the default route.

use std::path::Path;

use command::failure::{Failure, FailureContext};
use command::shell::{ip_batch, run, run_parts};
use netproxy::model::IpFamily;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use values::mountinfo;

use crate::layout::{ClusterLayout, HostLayout};
use crate::settings::{HostMount, LocalSettings};
use crate::{copy, root};

/// The address of the bridge, which clients outside the pod network use, and which leads out of the cluster.
pub const SWITCH_GATEWAY: &str = "172.30.0.254";
const SWITCH_IPV6: &str = "fd00:172:30::fe";
/// The last step in the creation of a network namespace.
const COMPLETE: &str = "link set lo up";

/// Creates the namespace with the bridge if it does not exist.
///
/// # Errors
/// `ip` failed.
pub fn ensure_switch(cluster: &ClusterLayout) -> Result<(), Failure> {
    let switch = cluster.switch();

    if is_complete(&switch)? {
        return Ok(());
    }

    replace_namespace(&switch)?;
    let address = format!("addr add {SWITCH_GATEWAY}/24 dev br0");

    ip_batch(
        &switch,
        &["link add br0 type bridge", &address, "link set br0 up", COMPLETE],
    )
}

/// Whether a network namespace exists, and its creation was not interrupted.
fn is_complete(namespace: &str) -> Result<bool, Failure> {
    let Ok(file) = Path::new("/run/netns").join(namespace).canonicalize() else {
        return Ok(false);
    };

    // `ip` creates the file before it mounts the namespace there.
    if !is_mount(&file)? {
        return Ok(false);
    }

    let shown = run(&format!("ip -n {namespace} link show dev lo up"))?;
    Ok(!shown.trim().is_empty())
}

/// Creates an empty network namespace, also in the place of an incomplete one.
fn replace_namespace(namespace: &str) -> Result<(), Failure> {
    if Path::new("/run/netns").join(namespace).exists() {
        run(&format!("ip netns del {namespace}"))?;
    }

    run(&format!("ip netns add {namespace}")).map(drop)
}

/// Creates the directory for the files that keep mount namespaces alive.
///
/// # Errors
/// `mount` failed.
pub fn ensure_pins(cluster: &ClusterLayout) -> Result<(), Failure> {
    let folder = cluster.dir().join("ns");
    std::fs::create_dir_all(&folder).step("cannot create the directory for namespaces")?;

    let is_mounted = is_mount(&folder)?;
    let folder = folder.to_string_lossy().into_owned();

    if !is_mounted {
        run_parts(&["mount", "--bind", &folder, &folder])?;
    }

    run_parts(&["mount", "--make-private", &folder]).map(drop)
}

/// Creates the host's namespaces if they do not exist. [`ensure_pins`] has to be called before.
///
/// # Errors
/// `ip`, `unshare` or `mount` failed.
pub fn ensure_host(host: &HostLayout, settings: &LocalSettings) -> Result<(), Failure> {
    std::thread::scope(|scope| {
        // Both consist of short programs that wait for each other, so they are faster side by side.
        let network = scope.spawn(|| ensure_network(host, settings));

        if !has_mounts(host)? {
            let volumes = settings.copy.as_ref().map(|_| copy::volumes(host)).transpose()?;

            create_mounts(
                host,
                &settings.mounts.iter().cloned().chain(volumes).collect::<Vec<_>>(),
            )?;
        }

        network.join().expect("the thread does not panic")
    })
}

fn ensure_network(host: &HostLayout, settings: &LocalSettings) -> Result<(), Failure> {
    if !is_complete(&host.namespace())? {
        create_network(host, settings)?;
    }

    if settings.ip_family.families().contains(&IpFamily::V6) {
        add_ipv6(host, settings)?;
    }

    Ok(())
}

/// Whether the host has a mount namespace. It exists until the cluster is deleted or the machine restarts.
///
/// # Errors
/// The mounts of this process cannot be read.
pub fn has_mounts(host: &HostLayout) -> Result<bool, Failure> {
    is_mount(&host.mounts_file())
}

fn create_network(host: &HostLayout, settings: &LocalSettings) -> Result<(), Failure> {
    let switch = host.cluster().switch();
    let net = host.namespace();
    let port = host.port();

    // The kernel removes the interfaces of a deleted namespace only later.
    let _ = run(&format!("ip -n {switch} link del {port}"));
    replace_namespace(&net)?;

    let pair = format!("link add {port} type veth peer name eth0 netns {net}");
    ip_batch(&switch, &[&pair, &format!("link set {port} master br0 up")])?;
    let address = format!("addr add {}/24 dev eth0", host.address());
    let route = format!("route add {} dev eth0", settings.services(IpFamily::V4));
    ip_batch(&net, &[&address, "link set eth0 up", &route])?;
    let namespace = format!("--net={}", host.namespace_file().display());

    // An ICMP redirect to a neighbour would use up the rate limit that the rejection by a Service without endpoints
    // needs.
    let settings = [
        "ip_forward=1",
        "conf.all.send_redirects=0",
        "conf.eth0.send_redirects=0",
    ];

    let settings = settings.map(|setting| format!("net.ipv4.{setting}"));
    let set = ["nsenter", &namespace, "sysctl", "-q", "-w"].into_iter();

    run_parts(
        &set.chain(settings.iter().map(|setting| &**setting))
            .collect::<Vec<_>>(),
    )?;

    ip_batch(&net, &[COMPLETE])
}

fn add_ipv6(host: &HostLayout, settings: &LocalSettings) -> Result<(), Failure> {
    let switch = host.cluster().switch();
    let net = host.namespace();

    // Duplicate address detection would delay each new device by a second or two.
    run(&format!(
        "nsenter --net=/run/netns/{net} sysctl -q -w net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0"
    ))?;

    run(&format!(
        "ip -n {switch} addr replace {SWITCH_IPV6}/64 dev br0 nodad"
    ))?;

    run(&format!(
        "ip -n {net} addr replace {}/64 dev eth0 nodad",
        host.address_in(IpFamily::V6)
    ))?;

    run(&format!(
        "ip -n {net} route replace {} dev eth0",
        settings.services(IpFamily::V6)
    ))
    .map(drop)
}

/// Lets clients outside the pod network reach the pods of a host.
///
/// # Errors
/// `ip` failed.
pub fn route_pods(host: &HostLayout, range: &str) -> Result<(), Failure> {
    let gateway = host.address_in(if range.contains(':') {
        IpFamily::V6
    } else {
        IpFamily::V4
    });

    run(&format!(
        "ip -n {} route replace {range} via {gateway}",
        host.cluster().switch()
    ))
    .map(drop)
}

/// Creates a mount namespace and binds it to a file, so that a restarted container runtime sees the mounts of
/// containers that kept running. The namespace has its own root directory.
fn create_mounts(host: &HostLayout, shared: &[HostMount]) -> Result<(), Failure> {
    // What other machines keep in /run, and lose when they restart.
    for state in ["containerd/state", "containerd/runc", "netns", "run"] {
        let _ = std::fs::remove_dir_all(host.dir().join(state));
    }

    // Until the script has ended, the namespace has the machine's root, in which no host may run.
    let new = host.new_mounts_file();
    let file = host.mounts_file();
    unpin(&new);

    for file in [&new, &file] {
        std::fs::write(file, b"").step("cannot create the file of the mount namespace")?;
    }

    let pinned = new.to_string_lossy().into_owned();
    pin_new_mounts(&pinned)?;

    let created = root::create(host, &pinned, shared).and_then(|()| {
        mount(Some(&new), &file, None::<&str>, MsFlags::MS_MOVE, None::<&str>)
            .step("cannot keep the mount namespace of the host")
    });

    unpin(&new);
    created
}

/// Removes the file of a mount namespace. A missing one is not an error.
fn unpin(file: &Path) {
    while umount2(file, MntFlags::MNT_DETACH).is_ok() {}
    let _ = std::fs::remove_file(file);
}

/// Creates a mount namespace that exists as long as it is bound to the file `pinned`.
///
/// The kernel only binds a namespace whose id is greater than that of the caller's namespace. Since Linux 6.18, each CPU
/// takes ids from its own range, so that the first attempt can fail within a container. Then another CPU has a greater id.
fn pin_new_mounts(pinned: &str) -> Result<(), Failure> {
    let file = format!("--mount={pinned}");
    let unshare = ["unshare", &file, "--propagation", "private", "true"];

    let Err(failure) = run_parts(&unshare) else {
        return Ok(());
    };

    let allowed = sched_getaffinity(Pid::from_raw(0)).step("cannot read the CPUs of this process")?;

    let is_pinned = (0..CpuSet::count())
        .filter(|cpu| allowed.is_set(*cpu) == Ok(true))
        .any(|cpu| {
            let cpu = cpu.to_string();
            run_parts(&[&["taskset", "-c", &cpu], unshare.as_slice()].concat()).is_ok()
        });

    if is_pinned { Ok(()) } else { Err(failure) }
}

/// Removes the host's namespaces. Missing ones are not an error.
pub fn remove_host(host: &HostLayout) {
    unpin(&host.new_mounts_file());
    unpin(&host.mounts_file());

    // It fails if the namespace does not exist, which is the desired state.
    let _ = run(&format!("ip netns del {}", host.namespace()));
}

/// Removes the namespace with the bridge, and the mount below the directory for namespaces.
pub fn remove_switch(cluster: &ClusterLayout) {
    let _ = run(&format!("ip netns del {}", cluster.switch()));
    let _ = run_parts(&["umount", &cluster.dir().join("ns").to_string_lossy()]);
}

fn is_mount(path: &Path) -> Result<bool, Failure> {
    let mounts = std::fs::read(mountinfo::PATH).step("cannot read the mounts of this process")?;
    Ok(mountinfo::parse(&mounts).any(|mount| mount.point == path))
}
