//! The ports that a server or a worker node listens on.
//!
//! The check reads the socket tables of the kernel instead of binding each port. The tables lead to the process that has the
//! port, so a finding can name that process, and the ports of the installed service do not count as a conflict.

use std::fs;

use crate::finding::HostFinding;
use crate::node_image;
use crate::role::ServiceRole;

const NAME: &str = "ports";
/// The state of a listening socket in /proc/net/tcp.
const LISTENING: &str = "0A";

/// A process with a listening socket.
#[derive(Debug, PartialEq, Eq)]
struct ListeningProcess {
    pid: u32,
    command: String,
}

/// The process that listens on a port, if this process may see it.
pub fn user_of(port: u16) -> Option<String> {
    let (_, inode) = listening().into_iter().find(|(used, _)| *used == port)?;
    owner(inode).map(|owner| format!("pid {} ({})", owner.pid, owner.command))
}

/// Checks that no other process listens on the ports.
pub(super) fn check(ports: &[(u16, Option<&'static str>)]) -> Vec<HostFinding> {
    let listening = listening();
    let mut free = Vec::new();
    let mut findings = Vec::new();

    for (port, flag) in ports {
        let Some((_, inode)) = listening.iter().find(|(used, _)| used == port) else {
            free.push(port.to_string());
            continue;
        };

        let owner = owner(*inode);

        if owner.as_ref().is_some_and(|owner| is_own(&owner.command)) {
            findings.push(HostFinding::ok(
                NAME,
                format!("port {port} is used by the installed kontiki"),
            ));

            continue;
        }

        findings.push(in_use(*port, *flag, owner.as_ref()));
    }

    if !free.is_empty() {
        let noun = if free.len() == 1 { "port" } else { "ports" };
        let verb = if free.len() == 1 { "is" } else { "are" };

        findings.push(HostFinding::ok(
            NAME,
            format!("{noun} {} {verb} free", free.join(", ")),
        ));
    }

    findings
}

fn in_use(port: u16, flag: Option<&str>, owner: Option<&ListeningProcess>) -> HostFinding {
    let by = owner.map_or_else(
        || "another process; `sudo kontiki check` names it".to_owned(),
        |owner| format!("pid {} ({})", owner.pid, owner.command),
    );

    let stop = owner.map_or_else(
        || "stop that process".to_owned(),
        |owner| format!("stop it: kill {}", owner.pid),
    );

    let fix = match flag {
        Some(flag) => format!("{stop}, or choose another port with {flag}"),
        None => format!("{stop}; it may be another kontiki or a kubelet"),
    };

    HostFinding::fail(NAME, format!("port {port} is in use by {by}"), fix)
}

/// Whether a process is the installed service, which `kontiki install` restarts, or that of the node image.
fn is_own(command: &str) -> bool {
    let mut words = command.split(' ');
    let is_kontiki = words.next().is_some_and(|program| program.ends_with("/kontiki"));
    let is_service = ServiceRole::installed().is_some_and(|role| words.next() == Some(&role.to_string()));

    is_kontiki && (is_service || node_image::is_this_host())
}

/// Port and inode of each listening socket of this host.
fn listening() -> Vec<(u16, u64)> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    tables.iter().flat_map(|table| sockets(table)).collect()
}

/// Port and inode of each socket in a table of the kernel that accepts connections.
fn sockets(table: &str) -> impl Iterator<Item = (u16, u64)> {
    table.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (_, port) = fields.get(1)?.rsplit_once(':')?;
        let is_listening = fields.get(3) == Some(&LISTENING);
        let port = u16::from_str_radix(port, 16).ok().filter(|_| is_listening)?;
        Some((port, fields.get(9)?.parse().ok()?))
    })
}

/// The process that has opened a socket. Only root sees those of other users.
fn owner(inode: u64) -> Option<ListeningProcess> {
    let link = format!("socket:[{inode}]");
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());

    let has_socket = |pid: &u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten()
            .flatten();

        files
            .into_iter()
            .any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == &*link))
    };

    let pid = pids.into_iter().find(has_socket)?;
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;

    let command = String::from_utf8_lossy(&command)
        .trim_end_matches('\0')
        .replace('\0', " ");

    Some(ListeningProcess {
        pid,
        command: command.chars().take(80).collect(),
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::finding::HostCheckResult;

    #[test]
    fn a_used_port_names_its_process() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let findings = check(&[(port, Some("--port"))]);

        let [finding] = findings.as_slice() else {
            panic!("{findings:?}")
        };

        assert_eq!(finding.result, HostCheckResult::Fail);

        assert!(
            finding.message.contains(&format!("pid {}", std::process::id())),
            "{}",
            finding.message
        );

        drop(listener);
        assert_eq!(check(&[(port, None)])[0].result, HostCheckResult::Ok);
    }
}
