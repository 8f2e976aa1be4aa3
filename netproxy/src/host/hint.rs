//! Keeps the empty chain `KUBE-IPTABLES-HINT` in the table `mangle`. Programs in pods, such as Calico and Cilium, look for it
//! to learn whether the host uses legacy iptables or nftables.
//!
//! The chain belongs into the backend of the host's `iptables`, and into nftables on a host without that program. If a CNI plugin
//! already has chains in the legacy backend, the hint follows them. Otherwise the plugin would change its backend at its next
//! start, and its old rules would drop the packets of new pods.
//!
//! Upstream: `pkg/kubelet/kubelet_network_linux.go`.

use std::io;
use std::time::Duration;

use crate::kernel::{EmptyChain, feed, tool};
use crate::model::IpFamily;

const TABLE: &str = "mangle";
const CHAIN: &str = "KUBE-IPTABLES-HINT";
/// Marks the chain as ours in the legacy backend, where a chain has no comment.
const OWN_RULE: &str = "-A KUBE-IPTABLES-HINT -m comment --comment kontiki";
const FAMILIES: [IpFamily; 2] = [IpFamily::V4, IpFamily::V6];

/// The pause between two checks in nftables, each of which is one system call.
const QUICK_CHECK: Duration = Duration::from_secs(5);
/// The pause between two checks that start programs, as in the kubelet.
const SLOW_CHECK: Duration = Duration::from_secs(60);

/// Creates the chain in these families, and again after a firewall has removed it. Never returns.
pub async fn keep_iptables_hint(families: Vec<IpFamily>) {
    let mut has_failed = false;

    loop {
        let result = ensure_iptables_hint(&families).await;

        if let Err(error) = &result
            && !has_failed
        {
            tracing::warn!(%error, chain = CHAIN, "cannot create the chain that names the backend of iptables, retrying");
        }

        has_failed = result.is_err();
        let pause = if is_in_nftables(&families) {
            QUICK_CHECK
        } else {
            SLOW_CHECK
        };
        tokio::time::sleep(pause).await;
    }
}

/// Creates the chain where it is missing, in the network namespace of the calling thread.
///
/// # Errors
/// The kernel rejected the chain, or a legacy table exists that cannot be read.
pub async fn ensure_iptables_hint(families: &[IpFamily]) -> io::Result<()> {
    if is_in_nftables(families) {
        return Ok(());
    }

    let is_legacy = uses_legacy().await?;

    for &family in families {
        if !is_legacy {
            in_nftables(family).create()?;
        } else if legacy_hint(&legacy_rules(family).await?).is_empty() {
            change_legacy(family, &format!("-N {CHAIN}\n{OWN_RULE}")).await?;
        }
    }

    Ok(())
}

/// Removes the chain if a node has created it, and no other program has added a rule to it or one that leads to it.
pub(super) async fn remove() -> io::Result<()> {
    for family in FAMILIES {
        in_nftables(family).remove()?;

        // We have changed no table that cannot be listed.
        let rules = legacy_rules(family).await.unwrap_or_default();

        if matches!(legacy_hint(&rules)[..], [_, OWN_RULE]) {
            change_legacy(family, &format!("-F {CHAIN}\n-X {CHAIN}")).await?;
        }
    }

    Ok(())
}

fn in_nftables(family: IpFamily) -> EmptyChain {
    EmptyChain {
        family,
        table: TABLE,
        name: CHAIN,
    }
}

fn is_in_nftables(families: &[IpFamily]) -> bool {
    families.iter().all(|family| in_nftables(*family).exists())
}

async fn uses_legacy() -> io::Result<bool> {
    let version = feed(tool("iptables").arg("--version"), "").await;

    if version.is_ok_and(|version| version.contains("legacy")) {
        return Ok(true);
    }

    for family in FAMILIES {
        if legacy_rules(family)
            .await?
            .lines()
            .any(|rule| rule.starts_with("-N "))
        {
            return Ok(true);
        }
    }

    Ok(false)
}

/// The lines of a listing that create, fill or use the chain.
fn legacy_hint(rules: &str) -> Vec<&str> {
    rules
        .lines()
        .filter(|rule| rule.split(' ').any(|word| word == CHAIN))
        .collect()
}

/// Lists the table. If it does not exist, the program is not called, because the call would create it.
async fn legacy_rules(family: IpFamily) -> io::Result<String> {
    let names = match family {
        IpFamily::V4 => "/proc/thread-self/net/ip_tables_names",
        IpFamily::V6 => "/proc/thread-self/net/ip6_tables_names",
    };

    // The file is missing without the kernel module.
    let names = std::fs::read_to_string(names).unwrap_or_default();

    if !names.lines().any(|name| name == TABLE) {
        return Ok(String::new());
    }

    let program = legacy_program(family);
    let listed = feed(tool(program).args(["-w", "5", "-t", TABLE, "-S"]), "").await;

    listed.map_err(|error| io::Error::other(format!("{program} cannot list the table {TABLE}: {error}")))
}

async fn change_legacy(family: IpFamily, commands: &str) -> io::Result<()> {
    let program = format!("{}-restore", legacy_program(family));
    let script = format!("*{TABLE}\n{commands}\nCOMMIT\n");

    match feed(tool(&program).args(["-w", "5", "--noflush"]), &script).await {
        Ok(_) => Ok(()),
        Err(error) => Err(io::Error::other(format!(
            "{program} rejected the chain {CHAIN}: {error}"
        ))),
    }
}

fn legacy_program(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "iptables-legacy",
        IpFamily::V6 => "ip6tables-legacy",
    }
}
