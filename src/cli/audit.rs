//! Flags of the audit log. They have the names that kube-apiserver uses.
//!
//! Upstream: `k8s.io/apiserver/pkg/server/options`.

use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use apiserver::{AuditThrottle, AuditTruncation, AuditWebhook, AuditWebhookMode};
use clap::{Args, ValueEnum};

use super::access::duration;
use crate::compose::AuditConfig;

/// By default, metadata of requests is recorded in the data directory.
#[derive(Debug, Args)]
#[command(next_help_heading = "Audit log")]
pub(super) struct AuditFlags {
    /// File with a Policy of audit.k8s.io/v1; if not given, metadata of all requests except probes is recorded.
    #[arg(long)]
    audit_policy_file: Option<PathBuf>,
    /// File for the audit log; audit/audit.log in the data directory if not given.
    #[arg(long, conflicts_with = "no_audit")]
    audit_log_path: Option<PathBuf>,
    /// Size in MiB at which a new file is started.
    #[arg(long, default_value_t = 100)]
    audit_log_maxsize: u64,
    /// Number of old files to keep.
    #[arg(long, default_value_t = 10)]
    audit_log_maxbackup: usize,
    /// Write no audit log. A webhook still gets the events.
    #[arg(long)]
    no_audit: bool,
    /// Kubeconfig of a webhook that gets the audit events in batches.
    #[arg(long, value_name = "FILE")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Number of events that wait for the webhook, for each user and for the service accounts of each namespace. Further ones are dropped.
    #[arg(long, default_value = "10000", value_name = "N")]
    audit_webhook_batch_buffer_size: NonZeroUsize,
    /// Highest number of events in a batch.
    #[arg(long, default_value = "400", value_name = "N")]
    audit_webhook_batch_max_size: NonZeroUsize,
    /// How long an event waits for a full batch.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = duration)]
    audit_webhook_batch_max_wait: Duration,
    /// Pause after the first failed request to the webhook.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = duration)]
    audit_webhook_initial_backoff: Duration,
    /// Whether requests wait for the webhook.
    #[arg(long, default_value = "batch", value_name = "MODE")]
    audit_webhook_mode: WebhookMode,
    /// Limit the rate of batches; implied by the next two flags.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    audit_webhook_batch_throttle_enable: Option<bool>,
    /// Batches per second; 10 if not given.
    #[arg(long, value_name = "RATE", value_parser = batch_rate)]
    audit_webhook_batch_throttle_qps: Option<f64>,
    /// Batches without a pause; 15 if not given.
    #[arg(long, value_name = "N")]
    audit_webhook_batch_throttle_burst: Option<NonZeroU32>,
    /// Apply the next two limits.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    audit_webhook_truncate_enabled: Option<bool>,
    /// Larger events lose their bodies, or are dropped.
    #[arg(long, default_value = "102400", value_name = "BYTES")]
    audit_webhook_truncate_max_event_size: NonZeroUsize,
    /// Larger batches are split.
    #[arg(long, default_value = "10485760", value_name = "BYTES")]
    audit_webhook_truncate_max_batch_size: NonZeroUsize,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum WebhookMode {
    Batch,
    Blocking,
    BlockingStrict,
}

/// Upstream's defaults.
const THROTTLE: AuditThrottle = AuditThrottle {
    rate: 10.0,
    burst: 15,
};

impl AuditFlags {
    pub(super) fn options(self) -> AuditConfig {
        let throttle = self.throttle();

        let mode = match self.audit_webhook_mode {
            WebhookMode::Batch => AuditWebhookMode::Batch,
            WebhookMode::Blocking => AuditWebhookMode::Blocking,
            WebhookMode::BlockingStrict => AuditWebhookMode::BlockingStrict,
        };

        let truncation = (self.audit_webhook_truncate_enabled == Some(true)).then_some(AuditTruncation {
            event_bytes_max: self.audit_webhook_truncate_max_event_size.get(),
            batch_bytes_max: self.audit_webhook_truncate_max_batch_size.get(),
        });

        AuditConfig {
            disabled: self.no_audit,
            policy_file: self.audit_policy_file,
            log_path: self.audit_log_path,
            file_bytes_max: self.audit_log_maxsize << 20,
            backups_max: self.audit_log_maxbackup,
            webhook: self.audit_webhook_config_file.map(|kubeconfig| AuditWebhook {
                kubeconfig,
                buffer_max: self.audit_webhook_batch_buffer_size.get(),
                batch_max: self.audit_webhook_batch_max_size.get(),
                wait_max: self.audit_webhook_batch_max_wait,
                backoff: self.audit_webhook_initial_backoff,
                mode,
                throttle,
                truncation,
            }),
        }
    }

    /// Unlike upstream, nothing is throttled by default, because a server with small batches would lose events.
    fn throttle(&self) -> Option<AuditThrottle> {
        let rate = self.audit_webhook_batch_throttle_qps;
        let burst = self.audit_webhook_batch_throttle_burst;
        let is_implied = rate.is_some() || burst.is_some();

        let throttle = AuditThrottle {
            rate: rate.unwrap_or(THROTTLE.rate),
            burst: burst.map_or(THROTTLE.burst, NonZeroU32::get),
        };

        self.audit_webhook_batch_throttle_enable
            .unwrap_or(is_implied)
            .then_some(throttle)
    }
}

fn batch_rate(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|rate: &f64| rate.is_finite() && *rate > 0.0)
        .ok_or("it must be a positive number, such as 10")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches as _};

    /// Each word is a flag without the prefix `--audit-webhook-`.
    fn read(words: &str) -> Option<AuditWebhook> {
        let words = std::iter::once("config-file=hook").chain(words.split_whitespace());
        let command = AuditFlags::augment_args(Command::new("test").no_binary_name(true));
        let matches = command.try_get_matches_from(words.map(|word| format!("--audit-webhook-{word}")));

        AuditFlags::from_arg_matches(&matches.ok()?)
            .ok()?
            .options()
            .webhook
    }

    #[test]
    fn the_webhook_blocks_throttles_and_truncates_only_on_request() {
        let default = read("").unwrap();
        assert_eq!(
            (default.mode, default.throttle, default.truncation),
            (AuditWebhookMode::Batch, None, None)
        );

        assert_eq!(
            read("mode=blocking-strict").unwrap().mode,
            AuditWebhookMode::BlockingStrict
        );
        assert_eq!(
            read("truncate-enabled")
                .unwrap()
                .truncation
                .unwrap()
                .event_bytes_max,
            102_400
        );

        for (words, throttle) in [
            ("batch-throttle-enable", Some(THROTTLE)),
            (
                "batch-throttle-qps=0.5",
                Some(AuditThrottle { rate: 0.5, burst: 15 }),
            ),
            ("batch-throttle-enable=false batch-throttle-burst=3", None),
        ] {
            assert_eq!(read(words).unwrap().throttle, throttle, "{words}");
        }

        for words in [
            "mode=strict",
            "batch-throttle-qps=0",
            "batch-throttle-burst=0",
            "truncate-max-event-size=0",
        ] {
            assert!(read(words).is_none(), "{words}");
        }
    }
}
