//! The values of the settings `notify-url` and `heartbeat-url`: a URL, or the Secret that contains it, and options after `#`.

use std::time::Duration;

use jiff::SignedDuration;

/// The setting that names the receiver of findings.
pub const NOTIFY: &str = "notify-url";
/// The setting that names the URL which is called while the cluster is healthy.
pub const HEARTBEAT: &str = "heartbeat-url";

const BYTES_MAX: usize = 2048;
const CLUSTER_CHARS_MAX: usize = 63;
const EVERY_MIN: Duration = Duration::from_secs(15);
const EVERY_MAX: Duration = Duration::from_hours(24);
const EXPECTED: &str = "must be a URL with http:// or https://, or secret:NAME for a Secret in kube-system";

/// The form of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotificationFormat {
    /// The alerts of Alertmanager's API v2.
    Alertmanager,
    /// An incoming webhook of Slack.
    Slack,
    /// A message to a topic of ntfy.
    Ntfy,
    /// The text as for Slack, and the findings as objects.
    Json,
}

/// Where the URL of a receiver is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiverAddress {
    /// In the setting.
    Url(String),
    /// In the key `url` of this Secret in kube-system.
    Secret(String),
}

/// The value of one of the two settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotificationReceiver {
    /// Where requests go.
    pub address: ReceiverAddress,
    /// `None` if the URL decides.
    pub format: Option<NotificationFormat>,
    /// The name of the cluster in messages.
    pub cluster: Option<String>,
    /// Whether findings of the severity `info` are sent too.
    pub includes_info: bool,
    /// The time between two heartbeats.
    pub every: Duration,
}

impl NotificationReceiver {
    /// Parses the value of a setting; `None` for an empty one.
    ///
    /// # Errors
    /// The text says what is expected. It does not repeat the URL, which may be a credential.
    pub fn parse(setting: &str, value: &str) -> Result<Option<Self>, String> {
        let value = value.trim();

        if value.is_empty() {
            return Ok(None);
        }

        if value.len() > BYTES_MAX {
            return Err(format!("must have at most {BYTES_MAX} bytes"));
        }

        let (address, options) = value.split_once('#').unwrap_or((value, ""));

        let mut receiver = Self {
            address: ReceiverAddress::parse(address)?,
            format: None,
            cluster: None,
            includes_info: false,
            every: Duration::from_secs(60),
        };

        for option in options.split(',').filter(|option| !option.is_empty()) {
            receiver.set(setting, option.split_once('=').unwrap_or((option, "")))?;
        }

        Ok(Some(receiver))
    }

    fn set(&mut self, setting: &str, (name, value): (&str, &str)) -> Result<(), &'static str> {
        match (setting, name, value) {
            (NOTIFY, "format", "alertmanager") => self.format = Some(NotificationFormat::Alertmanager),
            (NOTIFY, "format", "slack") => self.format = Some(NotificationFormat::Slack),
            (NOTIFY, "format", "ntfy") => self.format = Some(NotificationFormat::Ntfy),
            (NOTIFY, "format", "json") => self.format = Some(NotificationFormat::Json),
            (NOTIFY, "format", _) => return Err("format must be alertmanager, slack, ntfy or json"),
            (NOTIFY, "severity", "info" | "warning") => self.includes_info = value == "info",
            (NOTIFY, "severity", _) => return Err("severity must be info or warning"),
            (NOTIFY, "cluster", _) if is_name(value, CLUSTER_CHARS_MAX) => self.cluster = Some(value.into()),
            (NOTIFY, "cluster", _) => {
                return Err("cluster must be up to 63 letters, digits, dots and hyphens");
            }
            (NOTIFY, ..) => {
                return Err("the options after # are format, cluster and severity, with commas between");
            }
            (_, "every", _) => {
                let every = value
                    .parse::<SignedDuration>()
                    .ok()
                    .and_then(|every| every.try_into().ok());

                let every = every.filter(|every| (EVERY_MIN..=EVERY_MAX).contains(every));
                self.every = every.ok_or("every must be a time from 15s to 24h")?;
            }
            _ => return Err("the only option after # is every"),
        }

        Ok(())
    }
}

impl ReceiverAddress {
    fn parse(text: &str) -> Result<Self, &'static str> {
        if let Some(name) = text.strip_prefix("secret:") {
            return is_name(name, 253)
                .then(|| Self::Secret(name.to_owned()))
                .ok_or(EXPECTED);
        }

        let url = text.parse::<http::Uri>().map_err(|_| EXPECTED)?;
        let is_http = matches!(url.scheme_str(), Some("http" | "https"));

        let host = url
            .authority()
            .filter(|host| is_http && !host.host().is_empty())
            .ok_or(EXPECTED)?;

        if host.as_str().contains('@') {
            return Err("must contain no password, because nodes read the settings; use secret:NAME");
        }

        if host.as_str().len() > host.host().len() && host.port_u16().is_none_or(|port| port == 0) {
            return Err("the port must be a number from 1 to 65535");
        }

        Ok(Self::Url(text.to_owned()))
    }
}

fn is_name(text: &str, chars_max: usize) -> bool {
    (1..=chars_max).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked() {
        for (setting, value, refusal) in [
            (
                NOTIFY,
                "https://ntfy.example/topic?auth=abc#format=ntfy,cluster=shop-1,severity=info",
                "",
            ),
            (NOTIFY, "http://[fd00::1]:9093", ""),
            (NOTIFY, "secret:slack#cluster=shop", ""),
            (NOTIFY, "secret:../slack", "must be a URL"),
            (NOTIFY, "ntfy.example/topic", "must be a URL"),
            (NOTIFY, "mailto://ann", "must be a URL"),
            (NOTIFY, "https://ann:word@ntfy.example", "no password"),
            (NOTIFY, "https://ntfy.example:99999/", "the port"),
            (NOTIFY, "https://ntfy.example#format=teams", "format must be"),
            (NOTIFY, "https://ntfy.example#every=1m", "the options"),
            (NOTIFY, "https://ntfy.example#cluster=a b", "cluster must be"),
            (HEARTBEAT, "https://ping.example/a#every=5m", ""),
            (HEARTBEAT, "https://ping.example/a#every=1s", "every must be"),
            (HEARTBEAT, "https://ping.example/a#format=json", "the only option"),
        ] {
            let found = NotificationReceiver::parse(setting, value)
                .err()
                .unwrap_or_default();

            assert!(
                found.contains(refusal) && found.is_empty() == refusal.is_empty(),
                "{value}: {found}"
            );
        }
    }
}
