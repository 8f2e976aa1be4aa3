//! Reads the addresses and the SSH ports of this host, and reads them again when they may have changed.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use nix::libc::NETLINK_ROUTE;
use tokio::time::Instant;

use crate::compile::ipvs::DEVICE;
use crate::kernel::addresses::{self, AddressWatch, AssignedAddress, DeviceIndex};
use crate::kernel::netlink::Netlink;
use crate::model::{IpFamily, IpRange, LocalHost, SSH_PORT};

/// Nothing announces a change of the SSH server's configuration.
const SSH_INTERVAL: Duration = Duration::from_secs(60);
const SSH_DIRECTORY: &str = "/etc/ssh";

/// The facts about this host, and a subscription to their changes.
pub(crate) struct LocalHostWatch {
    addresses: AddressWatch,
    /// The device with the addresses of Services, in IPVS mode.
    dummy: Option<DeviceIndex>,
    host: LocalHost,
    next_ssh_check: Instant,
}

impl LocalHostWatch {
    pub(crate) fn open() -> io::Result<Self> {
        let mut watch = Self {
            addresses: AddressWatch::open(None)?,
            dummy: None,
            host: LocalHost::default(),
            next_ssh_check: Instant::now(),
        };

        watch.read_addresses()?;
        watch.read_ssh_ports();
        Ok(watch)
    }

    pub(crate) fn host(&self) -> &LocalHost {
        &self.host
    }

    /// Waits until the facts are different.
    pub(crate) async fn changed(&mut self) -> io::Result<()> {
        let former = self.host.clone();

        while self.host == former {
            tokio::select! {
                () = self.addresses.changed() => self.read_addresses()?,
                () = tokio::time::sleep_until(self.next_ssh_check) => self.read_ssh_ports(),
            }
        }

        Ok(())
    }

    fn read_addresses(&mut self) -> io::Result<()> {
        let mut route = Netlink::open(NETLINK_ROUTE)?;

        let dummy = addresses::find_device(&mut route, DEVICE)?;

        if dummy != self.dummy {
            self.addresses = AddressWatch::open(dummy)?;
            self.dummy = dummy;
        }

        let mut assignments = addresses::assignments(&mut route)?;
        assignments.retain(|assignment| Some(assignment.device) != dummy);

        self.host = LocalHost {
            ssh_ports: std::mem::take(&mut self.host.ssh_ports),
            ..classify(&assignments)
        };

        Ok(())
    }

    fn read_ssh_ports(&mut self) {
        self.host.ssh_ports = ssh_ports(&ssh_configuration(Path::new(SSH_DIRECTORY)));
        self.next_ssh_check = Instant::now() + SSH_INTERVAL;
    }
}

/// Tells the addresses of the host from floating ones. A floating address is permanent, has no network, and is not the first
/// of its device. Rented servers often have a first address without a network.
fn classify(assignments: &[AssignedAddress]) -> LocalHost {
    let mut host = LocalHost::default();
    let mut devices = BTreeSet::new();

    // The kernel lists the newest IPv6 address first.
    let mut ordered: Vec<&AssignedAddress> = assignments.iter().collect();
    ordered.sort_by_key(|assignment| assignment.address.is_ipv6() && assignment.is_single());

    for assignment in ordered {
        let address = assignment.address;

        if assignment.is_lent() || addresses::is_link_local(address) {
            continue;
        }

        let is_first = devices.insert((assignment.device, IpFamily::of(address)));

        if address.is_loopback() {
            continue;
        }

        if assignment.is_single() && assignment.is_permanent && !is_first {
            host.floating.insert(address);
        } else {
            host.addresses.insert(address);

            host.networks
                .insert(IpRange::around(address, assignment.prefix_bits));
        }
    }

    host
}

/// The text of sshd_config, and of the files that it includes in the common distributions.
fn ssh_configuration(directory: &Path) -> String {
    let mut files = vec![directory.join("sshd_config")];

    for entry in fs::read_dir(directory.join("sshd_config.d"))
        .into_iter()
        .flatten()
        .flatten()
    {
        if entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "conf")
        {
            files.push(entry.path());
        }
    }

    let contents: Vec<Vec<u8>> = files.iter().filter_map(|file| fs::read(file).ok()).collect();
    String::from_utf8_lossy(&contents.join(&b'\n')).into_owned()
}

fn ssh_ports(configuration: &str) -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();
    let mut of_addresses = Vec::new();

    for line in configuration.lines() {
        let mut words = line.split([' ', '\t', '=', '"']).filter(|word| !word.is_empty());
        let keyword = words.next().unwrap_or_default();
        let value = words.next().unwrap_or_default();

        if keyword.eq_ignore_ascii_case("Port") {
            ports.extend(value.parse::<u16>().ok());
        } else if keyword.eq_ignore_ascii_case("ListenAddress")
            && let Some((host, port)) = value.rsplit_once(':')
            && (host.ends_with(']') || !host.contains(':'))
        {
            of_addresses.extend(port.parse::<u16>().ok());
        }
    }

    if ports.is_empty() {
        ports.insert(SSH_PORT);
    }

    ports.extend(of_addresses);
    ports
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn permanent(device: u32, text: &str) -> AssignedAddress {
        let range = IpRange::parse(text).unwrap();

        AssignedAddress {
            device: DeviceIndex(device),
            address: range.first(),
            prefix_bits: range.bits(),
            is_permanent: true,
            is_deprecated: false,
        }
    }

    fn texts(addresses: &BTreeSet<IpAddr>) -> Vec<String> {
        addresses.iter().map(IpAddr::to_string).collect()
    }

    #[test]
    fn a_single_address_beside_another_one_is_floating() {
        let lent = AssignedAddress {
            is_permanent: false,
            is_deprecated: true,
            ..permanent(2, "192.0.2.240/32")
        };

        let host = classify(&[
            permanent(1, "127.0.0.1/8"),
            permanent(1, "192.0.2.201/32"),
            permanent(2, "192.0.2.1/24"),
            permanent(2, "192.0.2.200/32"),
            lent,
            permanent(3, "203.0.113.5/32"),
            permanent(2, "2001:db8::200/128"),
            permanent(2, "2001:db8::1/64"),
            permanent(2, "fe80::1/64"),
        ]);

        assert_eq!(
            texts(&host.addresses),
            ["192.0.2.1", "203.0.113.5", "2001:db8::1"]
        );

        assert_eq!(
            texts(&host.floating),
            ["192.0.2.200", "192.0.2.201", "2001:db8::200"]
        );
    }

    #[test]
    fn the_ports_of_ssh_follow_its_configuration() {
        assert_eq!(ssh_ports(""), [22].into());
        assert_eq!(ssh_ports("#Port 2222\nListenAddress 2001:db8::80\n"), [22].into());

        assert_eq!(
            ssh_ports("  port=2222\r\nPort\t\"2200\" # office\n"),
            [2200, 2222].into()
        );

        assert_eq!(
            ssh_ports("ListenAddress [::]:2201\nListenAddress host:2202"),
            [22, 2201, 2202].into()
        );
    }
}
