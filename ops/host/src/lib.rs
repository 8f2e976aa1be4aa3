//! The commands that check and change a host: `kontiki check`, `install`, `uninstall` and `upgrade`.
//!
//! Start with [`check`] for what a host needs, and with [`install`] for what Kontiki puts on it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `role`, `files` | what an installation runs, and its files |
//! | `containerd`, `own_runtime` | the configuration of a containerd that Kontiki starts, and its service on an installed host |
//! | `user_namespace` | what root may not do on a host that is a container |
//! | `node_image`, `top_cgroup` | prepare a container for a node |
//! | `cni_plugins` | copies the standard CNI plugins to where containerd finds them |
//! | `check`, `connectivity`, `finding` | check a host, and the network of a cluster |
//! | `data_disk` | waits at each start for the disk with the data directory |
//! | `packages` | the commands that install what a host lacks |
//! | `install` | installs Kontiki as a service of systemd, and removes it |
//! | `upgrade` | plans an upgrade, reads a release, and runs the steps on the hosts |

pub mod check;
mod cni_plugins;
pub mod connectivity;
pub mod containerd;
pub mod data_disk;
pub mod files;
pub mod finding;
pub mod install;
pub mod node_image;
pub mod own_runtime;
pub mod packages;
pub mod role;
pub mod top_cgroup;
pub mod upgrade;
pub mod user_namespace;
