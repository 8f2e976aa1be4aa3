//! Rules about API objects on which the API server, the controllers and the node agent must agree.
//!
//! Every function is pure. The defaults and the validation of a kind belong to the crate `kinds`. Start with [`tree`], through
//! which most other modules read and change objects.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`tree`] | reads and sets the fields of an object by their paths |
//! | [`selector`], [`node_affinity`] | match labels and nodes against selectors |
//! | [`pod_resources`], [`unschedulable`] | what a pod requests, and why it has no node |
//! | [`provisioning`], [`directories`] | the volume that a claim of the built-in class gets, and the steps of its deletion |
//! | [`datasets`], [`kept`], [`ids`] | which dataset a volume names, and which others the nodes keep |
//! | [`volume_backups`], [`volume_operations`] | the state of the backups, moves and restores of volumes |
//! | [`images`] | the records of pushed images, and the messages that distribute them |
//! | [`credentials`] | the resources with the records of certificates and revocations |
//! | [`evidence`] | the logs and the usage that nodes report for the history |
//! | [`rehearsal`] | the rules for the objects in a copy of a cluster |
//! | [`releases`] | which releases of Kontiki may run beside this one |
//! | [`settings`] | the removed settings of a cluster, and the defaults of earlier versions |
//! | [`lean`], [`simulated`], [`pem`] | the form of lists within one process, the marks of simulated nodes, and PEM blocks |

pub mod credentials;
pub mod datasets;
pub mod directories;
pub mod evidence;
pub mod ids;
pub mod images;
pub mod kept;
pub mod lean;
pub mod node_affinity;
pub mod pem;
pub mod pod_resources;
pub mod provisioning;
pub mod rehearsal;
pub mod releases;
pub mod selector;
pub mod settings;
pub mod simulated;
pub mod tree;
pub mod unschedulable;
pub mod volume_backups;
pub mod volume_operations;
