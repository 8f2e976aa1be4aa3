//! The parts that users can replace with other programs.

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

/// A part that can be switched off. The names are those of k3s where it has the part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(
    missing_docs,
    reason = "clap would add the comments of the values to the help"
)]
pub enum OptionalComponent {
    Ingress,
    Servicelb,
    NetworkPolicy,
    Proxy,
    Controllers,
    Scheduler,
}

/// The value of `--cloud-provider`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(
    missing_docs,
    reason = "clap would add the comments of the values to the help"
)]
pub enum CloudProvider {
    External,
}

/// Which parts run.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Replaceable parts")]
pub struct EnabledComponents {
    /// Switch off a built-in part. Give the same values on all hosts.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PART")]
    pub disable: Vec<OptionalComponent>,
    /// Leave load balancers and the addresses of nodes to a cloud-controller-manager.
    #[arg(long, value_enum, value_name = "PROVIDER")]
    pub cloud_provider: Option<CloudProvider>,
    /// Log each request to an Ingress or a Gateway.
    #[arg(long)]
    pub ingress_access_log: bool,
}

impl EnabledComponents {
    /// Whether a part runs. A cloud provider replaces the built-in load balancers.
    pub fn has(&self, feature: OptionalComponent) -> bool {
        !self.disable.contains(&feature)
            && (feature != OptionalComponent::Servicelb || self.cloud_provider.is_none())
    }
}
