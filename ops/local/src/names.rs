//! Names of the internet for a host with a way out. Its process answers DNS queries on port 53 of the host's address and
//! forwards them to the name servers of the machine, which often listen on the machine's loopback interface only.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use command::failure::{Failure, FailureContext};
use netproxy::dns::{DnsResolver, DnsSockets, DnsUpstreams, DnsZone, OwnDnsAddresses, serve};
use nix::sched::{CloneFlags, setns, unshare};
use tokio_util::sync::CancellationToken;

/// A domain that does not exist, for the resolver's own names.
const NO_DOMAIN: &str = "kontiki.invalid";

/// The machine's namespaces, in which the name servers are.
pub struct MachineNamespaces {
    net: File,
    mounts: File,
}

/// The address of the name server of a host.
pub fn server(host: Ipv4Addr) -> SocketAddr {
    (host, 53).into()
}

impl MachineNamespaces {
    /// Remembers the namespaces of this process. Must be called before it enters those of the host.
    ///
    /// # Errors
    /// They cannot be opened.
    pub fn current() -> Result<Self, Failure> {
        let open = |name: &str| File::open(format!("/proc/self/ns/{name}")).step("cannot open a namespace");

        Ok(Self {
            net: open("net")?,
            mounts: open("mnt")?,
        })
    }

    /// Answers queries until `stop`. Must be called in the host's network namespace.
    ///
    /// # Errors
    /// The port is in use.
    pub fn serve(self, host: Ipv4Addr, stop: CancellationToken) -> Result<(), Failure> {
        let sockets = DnsSockets::bind(server(host)).step("cannot start the name server of the host")?;

        let serving = move || {
            if let Err(error) = self.forward(sockets, stop) {
                tracing::error!(%error, "failed to forward DNS queries to the machine's name servers");
            }
        };

        std::thread::Builder::new()
            .name("names".into())
            .spawn(serving)
            .map(drop)
            .step("cannot start a thread")
    }

    /// Runs in a thread of its own, which returns to the machine's namespaces.
    fn forward(self, sockets: DnsSockets, stop: CancellationToken) -> std::io::Result<()> {
        // A thread can only enter a mount namespace if it shares no working directory and root with others.
        unshare(CloneFlags::CLONE_FS)?;
        setns(&self.mounts, CloneFlags::CLONE_NEWNS)?;
        setns(&self.net, CloneFlags::CLONE_NEWNET)?;
        let resolver = Arc::new(DnsResolver::new(DnsZone::new(NO_DOMAIN), Vec::new()));

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;

        runtime.block_on(async {
            let upstreams = DnsUpstreams::default();

            tokio::select! {
                result = serve(resolver.clone(), sockets, stop) => result,
                () = upstreams.follow(OwnDnsAddresses::default(), &resolver) => Ok(()),
            }
        })
    }
}
