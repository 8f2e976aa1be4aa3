//! What makes servers and worker nodes one cluster: its settings, keys, members and tokens, and the data directories.
//!
//! A server and the commands for operators use the same modules. The crate starts no component; `src/compose.rs` does.
//!
//! Start with [`inventory`], which checks the data directory at each start. [`peers`] then makes a server a member of its
//! cluster, and [`worker`] does the same for a worker node.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `config`, `flag_settings` | the settings of a server and of its cluster |
//! | `data_dir`, `inventory` | check the data directory of a server, and repair its files |
//! | `revisions` | keeps the only server from using a revision twice after its data has gone back |
//! | `keys`, `succession`, `renewal`, `certificates` | rotate keys and CAs, and renew and list certificates |
//! | `peers`, `advertising` | the servers as members of the cluster, and as endpoints of the `kubernetes` Service |
//! | `witness` | a member that only votes, and the renewal of its certificate by the leader |
//! | `joining`, `worker` | the two sides of the join of a worker node |
//! | `tokens`, `server_token`, `invitation` | the tokens with which hosts join |
//! | `clock`, `skew`, `node_name` | check the clock, the version and the name of a host that joins |
//! | `client`, `transport`, `servers`, `administration`, `kubeconfig` | API clients: in memory, over TLS, and from a kubeconfig |
//! | `node`, `annotation`, `node_report` | read and annotate Node objects, and report the problems of a host in them |
//! | `host_watch`, `shared_address` | notice that the host has changed since the start, or has the address of a server |
//! | `disk_space` | the limits for the space on a disk, and its trend |
//! | `remains` | the servers and volumes that are left, for the commands that would split the cluster or delete data |
//! | `manifests` | applies the files in the directory `manifests` of a server |
//! | `rehearsal` | turns the state in a backup into that of a separate cluster, to rehearse a restore |

pub mod administration;
pub mod advertising;
pub mod annotation;
pub mod certificates;
pub mod client;
pub mod clock;
pub mod config;
pub mod data_dir;
pub mod disk_space;
pub mod flag_settings;
pub mod host_watch;
pub mod inventory;
mod invitation;
pub mod joining;
pub mod keys;
pub mod kubeconfig;
pub mod manifests;
pub mod node;
pub mod node_name;
pub mod node_report;
pub mod peers;
pub mod rehearsal;
pub mod remains;
pub mod renewal;
pub mod revisions;
pub mod server_token;
pub mod server_url;
pub mod servers;
mod shared_address;
pub mod skew;
pub mod succession;
pub mod tokens;
pub mod transport;
pub mod witness;
pub mod worker;
