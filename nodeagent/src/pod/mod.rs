//! The pods on this node.
//!
//! Each pod has one [`worker`], which observes the runtime, calls the pure functions, and acts through [`execute`].
//! [`plan`] decides the next actions, [`status`] and [`phase`] decide what is reported. The [`supervisor`] starts the
//! workers. [`action`] lists what a plan can contain, and [`pod_sync`] holds the inputs of the actions.
//!
//! No module that this one uses imports it: what they need to know about a pod is in `model` and `pod_table`.
//!
//! Upstream: `pkg/kubelet`, `pkg/kubelet/kuberuntime`.

pub mod action;
pub mod admission;
pub mod allocation;
mod bandwidth;
pub mod conditions;
pub mod env_files;
pub mod execute;
pub mod features;
mod finished;
pub mod image_volumes;
pub mod isolation;
pub mod kill;
pub mod observe;
mod out_of_memory;
pub mod phase;
pub mod plan;
pub mod pod_sync;
pub mod preemption;
pub mod pull;
pub mod refresh;
pub mod report;
pub mod reset;
pub mod resize;
pub mod sandbox_trial;
pub mod start;
pub mod status;
pub mod stop;
pub mod supervisor;
mod user_ids;
pub mod worker;
pub mod worker_state;

#[cfg(test)]
mod plan_tests;
#[cfg(test)]
mod resize_tests;
#[cfg(test)]
mod situation;
#[cfg(test)]
mod status_tests;
