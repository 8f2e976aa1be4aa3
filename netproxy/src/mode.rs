//! Selects how Services are implemented on this node.
//!
//! Upstream: `cmd/kube-proxy/app`.

use std::fmt;
use std::io;
use std::str::FromStr;

/// The requested implementation of Services.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum ProxyMode {
    /// IPVS if the kernel supports it, otherwise nftables.
    #[default]
    Auto,
    /// IPVS. The proxy does not start if the kernel does not support it.
    Ipvs,
    /// nftables, even if the kernel supports IPVS.
    Nftables,
    /// The default of kube-proxy. nftables does its work.
    Iptables,
}

impl ProxyMode {
    /// All modes.
    pub const ALL: [Self; 4] = [Self::Auto, Self::Ipvs, Self::Nftables, Self::Iptables];

    /// The mode for a node whose NetworkPolicies another CNI plugin enforces. Calico misses some packets of IPVS, so only the user
    /// may choose that.
    #[must_use]
    pub fn beside_another_plugin(self) -> Self {
        if self == Self::Auto { Self::Nftables } else { self }
    }

    /// The name of the mode on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Ipvs => "ipvs",
            Self::Nftables => "nftables",
            Self::Iptables => "iptables",
        }
    }
}

impl fmt::Display for ProxyMode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl FromStr for ProxyMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let known = Self::ALL.into_iter().find(|mode| mode.name() == text);
        known.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// The selected implementation of Services.
#[derive(Debug)]
pub enum SelectedMode<T> {
    /// IPVS, which `T` gives access to.
    Ipvs(T),
    /// nftables.
    Nftables,
}

impl<T> SelectedMode<T> {
    /// The mode that requests this implementation.
    pub fn mode(&self) -> ProxyMode {
        match self {
            Self::Ipvs(_) => ProxyMode::Ipvs,
            Self::Nftables => ProxyMode::Nftables,
        }
    }
}

/// Selects an implementation and returns the reason. `open_ipvs` is not called if nftables is requested, because it
/// loads kernel modules.
///
/// # Errors
/// IPVS is requested and not available.
pub fn choose<T>(
    requested: ProxyMode,
    open_ipvs: impl FnOnce() -> io::Result<T>,
) -> io::Result<(SelectedMode<T>, String)> {
    if requested == ProxyMode::Nftables {
        return Ok((
            SelectedMode::Nftables,
            "chosen by --proxy-mode or --cni none".to_owned(),
        ));
    }

    if requested == ProxyMode::Iptables {
        return Ok((
            SelectedMode::Nftables,
            "nftables does the work of the mode iptables".to_owned(),
        ));
    }

    match (open_ipvs(), requested) {
        (Ok(ipvs), ProxyMode::Auto) => Ok((SelectedMode::Ipvs(ipvs), "the kernel supports IPVS".to_owned())),
        (Ok(ipvs), _) => Ok((SelectedMode::Ipvs(ipvs), "requested with --proxy-mode".to_owned())),
        (Err(error), ProxyMode::Auto) => Ok((
            SelectedMode::Nftables,
            format!("cannot use IPVS on this kernel: {error}"),
        )),
        (Err(error), _) => Err(io::Error::new(
            error.kind(),
            format!("cannot use IPVS on this kernel: {error}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the choice for `requested` on a kernel with IPVS and on one without.
    fn check(requested: &str, with_ipvs: &str, without_ipvs: &str) {
        let shown = |ipvs: io::Result<()>| match choose(requested.parse().expect("a mode"), || ipvs) {
            Ok((choice, reason)) => format!("{}: {reason}", choice.mode()),
            Err(error) => format!("error: {error}"),
        };

        assert_eq!(shown(Ok(())), with_ipvs);
        assert_eq!(shown(Err(io::Error::other("no such family"))), without_ipvs);
    }

    #[test]
    fn beside_another_plugin_ipvs_must_be_requested() {
        assert_eq!(ProxyMode::Auto.beside_another_plugin(), ProxyMode::Nftables);
        assert_eq!(ProxyMode::Ipvs.beside_another_plugin(), ProxyMode::Ipvs);
    }

    #[test]
    fn the_choice_has_a_reason() {
        check(
            "auto",
            "ipvs: the kernel supports IPVS",
            "nftables: cannot use IPVS on this kernel: no such family",
        );

        check(
            "ipvs",
            "ipvs: requested with --proxy-mode",
            "error: cannot use IPVS on this kernel: no such family",
        );

        let requested = "nftables: chosen by --proxy-mode or --cni none";
        check("nftables", requested, requested);
        let replaced = "nftables: nftables does the work of the mode iptables";
        check("iptables", replaced, replaced);

        assert_eq!(
            "ebpf".parse::<ProxyMode>(),
            Err("expected one of auto, ipvs, nftables, iptables".to_owned())
        );
    }

    #[test]
    fn ipvs_is_not_opened_if_nftables_is_requested() {
        let chosen = choose(ProxyMode::Nftables, || -> io::Result<()> {
            panic!("IPVS was opened")
        });

        assert!(matches!(chosen, Ok((SelectedMode::Nftables, _))));
    }
}
