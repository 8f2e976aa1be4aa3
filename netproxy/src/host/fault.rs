//! What the node and `kontiki check` say about a host that cannot be prepared.

use std::{fmt, io};

/// Enough for the message of `nft` with the rule that it concerns.
const CAUSE_CHARS_MAX: usize = 300;

/// Something that is wrong with a host, and that the node cannot correct.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostFault {
    /// The name of the finding in `kontiki check`.
    pub check: &'static str,
    /// What is wrong.
    pub cause: String,
    /// What the administrator can do.
    pub fix: String,
    /// Whether pods cannot work. Otherwise they may, or the node makes up for the fault.
    pub is_fatal: bool,
}

impl HostFault {
    pub(super) fn new(cause: impl fmt::Display, fix: impl Into<String>) -> Self {
        // Programs print several lines, and the message of a condition has one.
        let cause = cause.to_string().split_whitespace().collect::<Vec<_>>().join(" ");

        Self {
            check: "network",
            cause,
            fix: fix.into(),
            is_fatal: true,
        }
    }

    /// The fault for a failed probe of the kernel, with the fix that its error suggests.
    pub(crate) fn of_probe(error: &io::Error) -> Self {
        let fix = match error.kind() {
            io::ErrorKind::NotFound => {
                "install the missing program or kernel module; `kontiki check` names its package"
            }
            io::ErrorKind::PermissionDenied => "run the node as root with the capability CAP_NET_ADMIN",
            io::ErrorKind::AddrInUse | io::ErrorKind::AlreadyExists => {
                "remove the tunnel of another pod network that has the same port; `ip -d link` and `ss -ulpn` show it"
            }
            _ => {
                "run `kontiki check` on this host, look for errors with `dmesg`, and restart the host if its kernel was upgraded"
            }
        };

        Self::new(
            error
                .to_string()
                .chars()
                .take(CAUSE_CHARS_MAX)
                .collect::<String>(),
            fix,
        )
    }

    pub(super) fn of(self, check: &'static str) -> Self {
        Self { check, ..self }
    }

    pub(super) fn fatal_if(self, is_fatal: bool) -> Self {
        Self { is_fatal, ..self }
    }
}
