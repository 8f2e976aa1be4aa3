//! Flags of the audit log. They have the names that kube-apiserver uses.
//!
//! Upstream: `k8s.io/apiserver/pkg/server/options`.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use apiserver::AuditWebhook;
use clap::Args;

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
    /// Number of events of one party that wait for the webhook; further ones are dropped.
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
    /// How events are sent. No request waits for the webhook, so the blocking modes are refused.
    #[arg(long = "audit-webhook-mode", id = "audit_webhook_mode", value_name = "MODE", value_parser = ["batch"])]
    _audit_webhook_mode: Option<String>,
}

impl AuditFlags {
    pub(super) fn options(self) -> AuditConfig {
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
            }),
        }
    }
}
