//! Flags for the limits and rates of the controllers, with the names of upstream's kube-controller-manager.

use std::time::Duration;

use clap::{Args, value_parser};
use jiff::SignedDuration;

#[derive(Debug, Args)]
pub(super) struct ControllerFlags {
    /// Time that a new node has for its first report.
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = duration)]
    node_startup_grace_period: SignedDuration,
    /// Failed nodes of a zone per second whose pods are evicted; with 0, none are.
    #[arg(long, default_value = "0.1", value_name = "RATE", value_parser = rate)]
    node_eviction_rate: f64,
    /// The rate of evictions in a large zone that is unhealthy.
    #[arg(long, default_value = "0.01", value_name = "RATE", value_parser = rate)]
    secondary_node_eviction_rate: f64,
    /// A zone with more nodes is large. No eviction begins in an unhealthy zone that is not.
    #[arg(long, default_value = "50", value_name = "NODES")]
    large_cluster_size_threshold: usize,
    /// A zone is unhealthy if at least three nodes, and at least this share of them, are not ready.
    #[arg(long, default_value = "0.55", value_name = "SHARE", value_parser = share)]
    unhealthy_zone_threshold: f64,
    /// Prefix length of the IPv4 pod CIDR that a new node gets, from 16 to 28.
    #[arg(long, default_value = "24", value_name = "BITS", value_parser = value_parser!(u32).range(16..=28))]
    node_cidr_mask_size_ipv4: u32,
    /// Prefix length of the IPv6 pod CIDR that a new node gets, from 56 to 120.
    #[arg(long, default_value = "64", value_name = "BITS", value_parser = value_parser!(u32).range(56..=120))]
    node_cidr_mask_size_ipv6: u32,
    /// Number of terminated pods beyond which the oldest are deleted; with 0, none are.
    #[arg(long, default_value = "12500", value_name = "PODS")]
    terminated_pod_gc_threshold: usize,
    /// Keep a volume attached to an unhealthy node that has not unmounted it after six minutes.
    #[arg(long)]
    disable_force_detach_on_timeout: bool,
    /// Interval at which autoscalers read metrics.
    #[arg(long, default_value = "15s", value_name = "DURATION", value_parser = period)]
    horizontal_pod_autoscaler_sync_period: Duration,
    /// Default deviation from the target that autoscalers ignore.
    #[arg(long, default_value = "0.1", value_name = "SHARE", value_parser = rate)]
    horizontal_pod_autoscaler_tolerance: f64,
    /// Default wait before autoscalers scale down.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = window)]
    horizontal_pod_autoscaler_downscale_stabilization: SignedDuration,
    /// Age until which a pod's CPU usage counts only when ready.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = window)]
    horizontal_pod_autoscaler_cpu_initialization_period: SignedDuration,
    /// A pod unready since before this age is still starting.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = window)]
    horizontal_pod_autoscaler_initial_readiness_delay: SignedDuration,
}

impl ControllerFlags {
    pub(super) fn settings(&self) -> controllers::ControllerSettings {
        controllers::ControllerSettings {
            node_startup_grace: self.node_startup_grace_period,
            node_eviction_rate: self.node_eviction_rate,
            secondary_node_eviction_rate: self.secondary_node_eviction_rate,
            large_zone_size: self.large_cluster_size_threshold,
            unhealthy_zone_share: self.unhealthy_zone_threshold,
            node_prefix_v4: self.node_cidr_mask_size_ipv4,
            node_prefix_v6: self.node_cidr_mask_size_ipv6,
            terminal_pods_max: self.terminated_pod_gc_threshold,
            disable_force_detach: self.disable_force_detach_on_timeout,
            autoscaler: controllers::AutoscalerSettings {
                period: self.horizontal_pod_autoscaler_sync_period,
                tolerance: self.horizontal_pod_autoscaler_tolerance,
                downscale_window: self.horizontal_pod_autoscaler_downscale_stabilization,
                cpu_initialization: self.horizontal_pod_autoscaler_cpu_initialization_period,
                readiness_delay: self.horizontal_pod_autoscaler_initial_readiness_delay,
            },
        }
    }
}

fn duration(text: &str) -> Result<SignedDuration, &'static str> {
    let is_usable = |time: &SignedDuration| time.is_positive() && time.as_hours() < 24 * 365;

    text.parse()
        .ok()
        .filter(is_usable)
        .ok_or("it must be a positive time of less than a year, such as 60s")
}

/// An autoscaler keeps a recommendation for each period of its window, so both have a bound.
fn period(text: &str) -> Result<Duration, &'static str> {
    window(text)
        .ok()
        .filter(|time| time.as_secs() >= 1)
        .map(SignedDuration::unsigned_abs)
        .ok_or("it must be a time from 1s to 24h, such as 15s")
}

fn window(text: &str) -> Result<SignedDuration, &'static str> {
    let usable = SignedDuration::ZERO..=SignedDuration::from_hours(24);

    text.parse()
        .ok()
        .filter(|time| usable.contains(time))
        .ok_or("it must be a time from 0s to 24h, such as 5m")
}

fn rate(text: &str) -> Result<f64, &'static str> {
    let is_usable = |rate: &f64| rate.is_finite() && *rate >= 0.0;

    text.parse()
        .ok()
        .filter(is_usable)
        .ok_or("it must be a number that is not negative, such as 0.1")
}

fn share(text: &str) -> Result<f64, &'static str> {
    rate(text)
        .ok()
        .filter(|share| *share <= 1.0)
        .ok_or("it must be a number from 0 to 1")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches as _};

    fn read(flags: &str) -> Option<controllers::ControllerSettings> {
        let command = ControllerFlags::augment_args(Command::new("test").no_binary_name(true));
        let matches = command.try_get_matches_from(flags.split_whitespace()).ok()?;
        Some(ControllerFlags::from_arg_matches(&matches).ok()?.settings())
    }

    #[test]
    fn the_flags_of_the_controllers_have_upstreams_defaults_and_refuse_unusable_values() {
        let default = controllers::ControllerSettings::default();
        assert_eq!(read(""), Some(default));

        let changed = controllers::ControllerSettings {
            node_eviction_rate: 0.0,
            node_prefix_v4: 26,
            ..default
        };

        assert_eq!(
            read("--node-eviction-rate=0 --node-cidr-mask-size-ipv4=26"),
            Some(changed)
        );

        let autoscaler = controllers::AutoscalerSettings {
            period: Duration::from_secs(1),
            tolerance: 0.5,
            downscale_window: SignedDuration::ZERO,
            cpu_initialization: SignedDuration::from_secs(90),
            readiness_delay: SignedDuration::from_secs(4),
        };

        let flags = [
            "sync-period=1s",
            "tolerance=0.5",
            "downscale-stabilization=0s",
            "cpu-initialization-period=1m30s",
            "initial-readiness-delay=4s",
        ];

        let flags = flags
            .map(|flag| format!("--horizontal-pod-autoscaler-{flag}"))
            .join(" ");
        assert_eq!(read(&flags).map(|settings| settings.autoscaler), Some(autoscaler));

        for flag in [
            "--node-eviction-rate=-1",
            "--secondary-node-eviction-rate=NaN",
            "--unhealthy-zone-threshold=55",
            "--node-cidr-mask-size-ipv4=31",
            "--node-startup-grace-period=0s",
            "--horizontal-pod-autoscaler-sync-period=500ms",
            "--horizontal-pod-autoscaler-tolerance=-0.1",
            "--horizontal-pod-autoscaler-downscale-stabilization=-1m",
        ] {
            assert_eq!(read(flag), None, "{flag}");
        }
    }
}
