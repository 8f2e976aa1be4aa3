//! Opens the audit log of a server. This module decides where the log is; the audit policy decides what is recorded.

use std::path::{Path, PathBuf};

use apiserver::{AuditLimits, AuditWebhookMode};
use command::failure::{Failure, FailureCode, with_causes};

/// The configuration of the audit log.
#[derive(Debug, Default)]
pub struct AuditConfig {
    /// Writes no file.
    pub disabled: bool,
    /// File with the audit policy; `None` selects the built-in policy.
    pub policy_file: Option<PathBuf>,
    /// File of the log; `None` selects a file in the data directory, or no log if there is no data directory.
    pub log_path: Option<PathBuf>,
    /// Size at which a new file is started; 0 selects the default limits.
    pub file_bytes_max: u64,
    /// Number of old files that are kept.
    pub backups_max: usize,
    /// Also gets the events.
    pub webhook: Option<apiserver::AuditWebhook>,
}

impl AuditConfig {
    /// Reads the policy and the kubeconfig of the webhook, and opens no log.
    ///
    /// # Errors
    /// A server would not start with them.
    pub fn check(mut self) -> Result<(), Failure> {
        self.disabled = true;
        self.open(None).map(drop)
    }

    pub(super) fn open(&self, data_dir: Option<&Path>) -> Result<Option<apiserver::Auditor>, Failure> {
        // A broken policy is an error also if nothing is recorded.
        let policy = self
            .policy_file
            .as_deref()
            .map(apiserver::read_audit_policy)
            .transpose();

        let policy = policy.map_err(|error| {
            Failure::new(FailureCode::Usage, "cannot use --audit-policy-file").why(with_causes(&error))
        })?;

        let log = self.open_log(policy.as_deref(), data_dir)?;

        let Some(webhook) = self.webhook.clone() else {
            return Ok(log);
        };

        self.check_webhook(&webhook)?;

        let refused = |error: &dyn std::error::Error| {
            Failure::new(FailureCode::Usage, "cannot use --audit-webhook-config-file").why(with_causes(error))
        };

        let audit = log.map_or_else(|| apiserver::Auditor::without_file(policy.as_deref()), Ok);

        audit
            .map_err(|error| refused(&error))?
            .with_webhook(webhook)
            .map(Some)
            .map_err(|error| refused(&error))
    }

    fn check_webhook(&self, webhook: &apiserver::AuditWebhook) -> Result<(), Failure> {
        if webhook.mode == AuditWebhookMode::BlockingStrict && self.policy_file.is_none() {
            return Err(Failure::new(
                FailureCode::Usage,
                "cannot use --audit-webhook-mode=blocking-strict",
            )
            .why("it acts on the stage RequestReceived, which the default policy omits")
            .fix("add --audit-policy-file with a policy that records this stage"));
        }

        if let Some(limits) = webhook.truncation
            && limits.batch_bytes_max < limits.event_bytes_max
        {
            return Err(Failure::new(
                FailureCode::Usage,
                "cannot use --audit-webhook-truncate-max-batch-size",
            )
            .why(format!(
                "a batch must have room for an event of {} bytes",
                limits.event_bytes_max
            ))
            .fix("raise it, or lower --audit-webhook-truncate-max-event-size"));
        }

        Ok(())
    }

    fn open_log(
        &self,
        policy: Option<&str>,
        data_dir: Option<&Path>,
    ) -> Result<Option<apiserver::Auditor>, Failure> {
        let default = data_dir.map(|dir| dir.join("audit/audit.log"));

        let Some(path) = self.log_path.clone().or(default).filter(|_| !self.disabled) else {
            if policy.is_some() && !self.disabled && self.webhook.is_none() {
                tracing::warn!("no audit log is written: add --audit-log-path or --data-dir");
            }

            return Ok(None);
        };

        let limits = match self.file_bytes_max {
            0 => AuditLimits::default(),
            file_bytes_max => AuditLimits {
                file_bytes_max,
                backups_max: self.backups_max,
            },
        };

        apiserver::Auditor::open(policy, &path, limits)
            .map(Some)
            .map_err(|error| {
                let text = format!("{}: {error}", path.display());

                Failure::new(FailureCode::Usage, "cannot open the audit log")
                    .why(text)
                    .fix("choose another file with --audit-log-path, or disable the log with --no-audit")
            })
    }
}
