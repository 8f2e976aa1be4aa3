//! The network of a node: Services, cluster DNS, routes between pods, NetworkPolicies and load balancers. Each component is an
//! ordinary client of the Kubernetes API that watches objects and programs the kernel.
//!
//! Start at [`run()`], the service proxy, which does the work of kube-proxy. A change of a Service passes through these modules:
//!
//! 1. `watches` follows the API and the host, and `inputs` collects the objects.
//! 2. [`model`] computes the frontends and backends of each Service, and [`diff`] finds those that changed.
//! 3. [`compile`] translates them into IPVS or nftables objects.
//! 4. [`proxier`] sends the difference through [`kernel`].
//!
//! The other components:
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`dns`] | answers queries for the names of Services |
//! | [`dns_fallback`] | lets other nodes answer them while this process is down |
//! | [`routes`] | connects the pods of different nodes |
//! | [`host`] | prepares the kernel and the firewall, and decides whether a fault makes the node NotReady |
//! | [`policy`] | enforces NetworkPolicies |
//! | [`balancer`] | gives addresses to Services of type LoadBalancer |
//! | `vip` | holds an address that moves between hosts |
//! | `health` | answers the health checks of load balancers |
//!
//! The components share these modules with each other, and with the crates for Ingresses and ACME:
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`views`] | decodes and caches the fields of objects that the components read |
//! | [`shares`] | divides memory, slots and threads among namespaces and clients |
//! | [`challenges`] | passes the challenges of ACME from the leader to the ingress proxies |
//! | [`listen`] | listens on ports that another program of the host may have |
//! | [`held_sockets`] | lets systemd hold sockets during a restart |
//!
//! *Invariant:* `model` and `diff` do not depend on how the kernel is programmed; `compile`, `model` and `diff` are pure.
//!
//! Upstream: `pkg/proxy`.

pub mod balancer;
mod calico;
pub mod challenges;
pub mod compile;
mod description;
pub mod diff;
pub mod dns;
pub mod dns_fallback;
mod events;
mod foreign;
mod health;
pub mod held_sockets;
pub mod host;
mod inputs;
pub mod kernel;
pub mod listen;
mod local_host;
mod metrics;
mod mode;
pub mod model;
mod node_addresses;
pub mod policy;
pub mod proxier;
pub mod routes;
mod run;
mod settings;
pub mod shares;
mod uninstall;
pub mod views;
mod vip;
mod watches;

pub use foreign::ForeignPods;
pub use metrics::ProxyMetrics;
pub use mode::ProxyMode;
pub use run::{ServiceProxyOptions, run, usable};
pub use settings::{IpvsScheduler, ServiceProxySettings};
pub use uninstall::uninstall;
pub use vip::VirtualIp;
