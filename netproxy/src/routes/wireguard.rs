//! The WireGuard device, which encrypts packets between the pods of different nodes.
//!
//! The node creates its key. The private key is in the kernel only, so a node has a new one after a restart of the host.
//! Without support in the kernel, the program `wireguard-go` provides the device. The program `wg` configures both.

use std::fmt::Write as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;

use tokio::io::AsyncWriteExt as _;

use super::link::TunnelLink;
use super::underlay::Underlay;
use crate::kernel::netlink::NetlinkBody;
use crate::kernel::tool;
use crate::model::IpRange;

/// The name of the device.
pub(crate) const DEVICE: &str = "kontiki-wg";
/// The UDP port that nodes receive packets on.
const PORT: u16 = crate::model::WIREGUARD_PORT;
/// The bytes that the device adds to a packet: WireGuard, UDP and IPv6.
const OVERHEAD: u32 = 80;
/// The length of a key in base64.
const KEY_LENGTH: usize = 44;

/// A node that packets are encrypted for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WireGuardPeer {
    pub(super) key: String,
    pub(super) address: IpAddr,
    pub(super) pods: Vec<IpRange>,
}

/// The WireGuard device of this host.
pub(super) struct WireGuard {
    index: u32,
    private_key: String,
    /// What the other nodes need to know.
    pub(super) public_key: String,
}

/// Whether the text is 32 bytes in base64, in the only spelling that `wg` accepts, and not the key that means "none". One
/// other text would make `wg` refuse the configuration of all peers.
pub(super) fn is_key(text: &str) -> bool {
    let [digits @ .., last, b'='] = text.as_bytes() else {
        return false;
    };

    text.len() == KEY_LENGTH
        && digits.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(byte))
        // The last digit has two bits of padding.
        && b"AEIMQUYcgkosw048".contains(last)
        && text.bytes().any(|byte| !b"A=".contains(&byte))
}

/// Whether the device exists.
pub(super) fn exists() -> io::Result<bool> {
    Ok(TunnelLink::find(DEVICE)?.is_some())
}

/// Removes the device, if it exists.
pub(super) fn remove() -> io::Result<()> {
    TunnelLink::find(DEVICE)?
        .map(TunnelLink::remove)
        .transpose()
        .map(drop)
}

impl WireGuard {
    /// The device with these addresses. Creates it and its key if necessary.
    pub(super) async fn ensure(underlay: &Underlay, own: &[IpAddr]) -> io::Result<Self> {
        let mut link = match TunnelLink::find(DEVICE)? {
            Some(link) => link,
            None => create().await?,
        };

        let present = wg(&["show", DEVICE, "private-key"], "").await?;

        let private_key = if is_key(&present) {
            present
        } else {
            wg(&["genkey"], "").await?
        };

        let public_key = wg(&["pubkey"], &private_key).await?;
        link.set_up(underlay.mtu, OVERHEAD, own)?;

        Ok(Self {
            index: link.device.0,
            private_key,
            public_key,
        })
    }

    /// Lets the device receive packets on its port, and leaves its peers as they are.
    pub(super) async fn listen() -> io::Result<()> {
        wg(&["set", DEVICE, "listen-port", &PORT.to_string()], "")
            .await
            .map(drop)
    }

    /// The index of the device.
    pub(super) fn index(&self) -> u32 {
        self.index
    }

    /// Replaces the peers. Connections to those that stay are not interrupted.
    pub(super) async fn set_peers(&self, peers: impl Iterator<Item = &WireGuardPeer>) -> io::Result<()> {
        let configuration = configuration(&self.private_key, peers);

        wg(&["syncconf", DEVICE, "/dev/stdin"], &configuration)
            .await
            .map(drop)
    }
}

async fn create() -> io::Result<TunnelLink> {
    let refused = match TunnelLink::create(DEVICE, "wireguard", &[], &NetlinkBody::default()) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => error,
        created => return created,
    };

    // The program goes on in the background until the device is removed. It must not keep a pipe to this process open.
    let mut program = tool("wireguard-go");

    program
        .arg(DEVICE)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(false);

    let status = program.status().await.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("{refused}; cannot run wireguard-go instead: {error}; load the module wireguard, or install wireguard-go"),
        )
    })?;

    let created = if status.success() {
        TunnelLink::find(DEVICE)?
    } else {
        None
    };

    created.ok_or_else(|| io::Error::other(format!("{refused}; wireguard-go ended with {status}")))
}

fn configuration<'a>(private_key: &str, peers: impl Iterator<Item = &'a WireGuardPeer>) -> String {
    let mut text = format!("[Interface]\nPrivateKey = {private_key}\nListenPort = {PORT}\n");

    for WireGuardPeer { key, address, pods } in peers {
        let pods: Vec<String> = pods.iter().map(ToString::to_string).collect();
        let endpoint = SocketAddr::new(*address, PORT);

        let _ = write!(
            text,
            "[Peer]\nPublicKey = {key}\nEndpoint = {endpoint}\nAllowedIPs = {}\n",
            pods.join(", ")
        );
    }

    text
}

/// Runs `wg` and returns what it prints.
async fn wg(arguments: &[&str], input: &str) -> io::Result<String> {
    let missing = |error: io::Error| {
        io::Error::new(
            error.kind(),
            format!("cannot run wg: {error}; install the package wireguard-tools"),
        )
    };

    let mut child = tool("wg")
        .args(arguments)
        .stdin(Stdio::piped())
        .spawn()
        .map_err(missing)?;

    let mut stdin = child.stdin.take().expect("a piped stdin");

    // A program that needs no input may have ended already. Its exit code tells whether it failed.
    let _ = stdin.write_all(input.as_bytes()).await;
    drop(stdin);
    let output = child.wait_with_output().await?;

    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(io::Error::other(format!("wg {}: {why}", arguments.join(" "))));
    }

    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "sLsG6XK63O8ztIQaIGXfXuYUTmKS0ukXUHwpycjVFjs=";

    #[test]
    fn each_peer_has_an_endpoint_and_the_ranges_of_its_pods() {
        let range = |text| IpRange::parse(text).expect("a range");

        let peer = WireGuardPeer {
            key: KEY.to_owned(),
            address: "fd00::2".parse().expect("an address"),
            pods: vec![range("10.244.2.0/24"), range("fd00:244:0:2::/64")],
        };

        let text = configuration("secret", [&peer].into_iter());

        let expected = format!(
            "[Interface]\nPrivateKey = secret\nListenPort = 51820\n[Peer]\nPublicKey = {KEY}\nEndpoint = [fd00::2]:51820\n\
             AllowedIPs = 10.244.2.0/24, fd00:244:0:2::/64\n"
        );

        assert_eq!(text, expected);
    }

    #[test]
    fn only_keys_are_accepted() {
        assert!(is_key(KEY));

        for text in ["", "(none)", &KEY[1..], &format!("{}\n", &KEY[1..])] {
            assert!(!is_key(text), "{text:?}");
        }

        let zero = "A".repeat(43) + "=";

        for text in [
            KEY.replace('=', "A"),
            KEY.replace("s=", "t="),
            KEY.replace('G', "="),
            zero,
        ] {
            assert!(!is_key(&text), "{text:?}");
        }
    }
}
