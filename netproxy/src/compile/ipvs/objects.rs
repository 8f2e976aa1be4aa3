//! Compiles the frontends of one Service to the objects that the kernel needs for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::SetElement;
use crate::model::{Frontend, FrontendBackends, IpFamily, Protocol};

/// Identifies a virtual server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VirtualServerKey {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address and port that clients send to.
    pub address: SocketAddr,
}

/// The configuration of a virtual server.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct VirtualServer {
    /// How long connections of one client go to the same backend; `None` disables affinity.
    pub affinity: Option<Duration>,
    /// The backends. Without any, IPVS rejects the packets.
    pub backends: BTreeSet<SocketAddr>,
}

/// The objects that a Service needs. If they are equal, the kernel needs no change.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct IpvsObjects {
    /// The virtual servers.
    pub servers: BTreeMap<VirtualServerKey, VirtualServer>,
    /// The addresses that Kontiki has allocated for the Service, which have to be assigned to the dummy device.
    pub addresses: BTreeSet<IpAddr>,
    /// The set elements for the nftables rules.
    pub elements: BTreeSet<SetElement>,
}

/// Compiles the frontends of one Service on a node with the addresses `node`.
pub fn objects(frontends: &[Frontend], node: &BTreeSet<IpAddr>) -> IpvsObjects {
    let mut objects = IpvsObjects::default();

    for frontend in frontends {
        IpvsCompiler {
            frontend,
            node,
            objects: &mut objects,
        }
        .compile();
    }

    objects
}

struct IpvsCompiler<'a> {
    frontend: &'a Frontend,
    node: &'a BTreeSet<IpAddr>,
    objects: &'a mut IpvsObjects,
}

impl IpvsCompiler<'_> {
    fn compile(&mut self) {
        let Frontend {
            cluster,
            announced,
            internal,
            outside,
            port,
            ..
        } = self.frontend;

        for address in cluster {
            self.add_address(*address);
            self.objects.elements.insert(SetElement::Cluster(*address));
            self.serve(*address, port.port, internal, SetElement::Silent);
        }

        for address in announced {
            self.add_address(*address);
            self.serve_outside(*address, port.port);
        }

        if let Some(node_port) = port.node_port {
            let family = self.frontend.family;

            for address in self
                .node
                .iter()
                .filter(|address| IpFamily::of(**address) == family)
            {
                self.serve_outside(*address, node_port);
            }
        }

        for backends in [internal, outside] {
            if let FrontendBackends::To(backends) = backends {
                let loops = backends.iter().map(|backend| SetElement::Loop(backend.ip()));
                self.objects.elements.extend(loops);
            }
        }
    }

    fn add_address(&mut self, address: IpAddr) {
        self.objects.addresses.insert(address);
        self.objects.elements.insert(SetElement::Service(address));
    }

    fn serve_outside(&mut self, address: IpAddr, port: u16) {
        if self.frontend.external_local {
            self.objects.elements.insert(SetElement::KeepSource((
                address,
                self.frontend.port.protocol,
                port,
            )));
        }

        self.serve(address, port, &self.frontend.outside, SetElement::SilentOutside);
    }

    /// Adds a virtual server. One without backends rejects packets; if they have to be dropped instead, a rule does
    /// that before IPVS sees them.
    fn serve(
        &mut self,
        address: IpAddr,
        port: u16,
        backends: &FrontendBackends,
        silent: fn((IpAddr, Protocol, u16)) -> SetElement,
    ) {
        let protocol = self.frontend.port.protocol;

        let mut server = VirtualServer {
            affinity: self.frontend.affinity,
            backends: BTreeSet::new(),
        };

        match backends {
            FrontendBackends::To(to) => server.backends.extend(to),
            FrontendBackends::Reject => {}
            FrontendBackends::Drop => {
                self.objects.elements.insert(silent((address, protocol, port)));
            }
        }

        let key = VirtualServerKey {
            protocol,
            address: SocketAddr::new(address, port),
        };

        self.objects.servers.insert(key, server);
    }
}
