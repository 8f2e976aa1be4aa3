//! The settings of a cluster that can change while it runs. They are the data of one ConfigMap, which every server follows.

mod memory_limit;
mod pod_security;
pub mod receivers;
mod required_quotas;
mod tokens;

pub(crate) use memory_limit::{AUTOMATIC, MEMORY_BYTES_MAX, servers_key};
pub(crate) use pod_security::PodSecuritySettings;
pub(crate) use required_quotas::read as read_required_quotas;
pub(crate) use tokens::TokenSettings;

use std::collections::BTreeSet;
use std::time::Duration;

use access::tokens::ECDSA_SETTING;
use api_objects::settings::{EARLIER_DEFAULTS, RemovedSetting};
use api_objects::{directories, images, volume_backups};
use jiff::{Span, SpanRelativeTo};
use kinds::core::pod::admission::TolerationSeconds;
use kinds::quota::QuotaRequirement;
use mvcc::{Key, View};
use raft_store::history::HistoryRetention;
use schema::Tree;

/// The name of the ConfigMap in kube-system.
pub const NAME: &str = "kontiki-settings";

/// Each setting with its default, which is the same in every cluster.
pub const DEFAULTS: [(&str, &str); 29] = [
    ("acme", ""),
    ("api-audiences", ""),
    ("copy-egress", ""),
    ("copy-of", ""),
    directories::SETTING,
    (ECDSA_SETTING, "true"),
    ("encrypt-resources", ""),
    ("extend-token-expiration", "false"),
    ("feature-gates", ""),
    (receivers::HEARTBEAT, ""),
    ("history-age", "7d"),
    ("history-size", "1Gi"),
    ("ingress-external-names", "false"),
    ("ingress-proxy-protocol", ""),
    ("ingress-trusted-proxies", ""),
    ("k3s-classes", "on-demand"),
    ("memory-limit", AUTOMATIC),
    (receivers::NOTIFY, ""),
    ("pod-security", ""),
    ("preview", ""),
    images::SIZE,
    ("required-quotas", ""),
    ("service-account-issuer", ""),
    ("service-account-jwks-uri", ""),
    ("service-node-port-range", "30000-32767"),
    images::SHARING,
    ("tolerate-not-ready", "300"),
    ("tolerate-unreachable", "300"),
    volume_backups::SETTING,
];

/// With less, the history could not be divided into generations.
const HISTORY_BYTES_MIN: u64 = 64 << 20;
/// A new cluster has half of this.
const MEMORY_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LiveSettings {
    /// The cluster of which this one is a copy for a rehearsal; empty for any other cluster.
    pub(crate) copy_of: String,
    /// The resources that are encrypted besides Secrets, by their names in the store.
    pub(crate) encrypted: BTreeSet<String>,
    /// Whether the tokens of pods are valid for a year, for clients that never read them again.
    pub(crate) extends_tokens: bool,
    pub(crate) gates: kinds::FeatureGates,
    pub(crate) history: HistoryRetention,
    /// The size of all objects from which growth is refused.
    pub(crate) memory_bytes_max: usize,
    /// What the value `auto` of that limit means at present.
    memory_bytes_automatic: usize,
    /// The first and the last port that Services get.
    pub(crate) node_ports: (u16, u16),
    pub(crate) pod_security: PodSecuritySettings,
    /// What may be used only in namespaces that have a quota for it.
    pub(crate) required_quotas: Vec<QuotaRequirement>,
    pub(crate) tokens: TokenSettings,
    pub(crate) tolerations: TolerationSeconds,
}

/// Checks the value of a setting.
///
/// # Errors
/// The text says what is expected.
pub fn check_setting(name: &str, value: &str) -> Result<(), String> {
    LiveSettings::defaults().set(name, value)
}

pub(crate) fn key() -> Key {
    Key::new("configmaps", "kube-system", NAME)
}

impl LiveSettings {
    /// The settings of a cluster that stores none.
    pub(crate) fn defaults() -> Self {
        Self::of(&View::default(), &[])
    }

    /// The settings of a cluster that has not reached [`mvcc::Feature::UniformDefaults`]. Its applications keep the earlier
    /// defaults from the start of the server on, also before these are stored.
    pub(crate) fn before_commit(view: &View) -> Self {
        Self::of(view, &EARLIER_DEFAULTS)
    }

    /// The settings in a view. `unstored` precedes the defaults. A value that another version has stored and this one does not
    /// understand has no effect.
    pub(crate) fn of(view: &View, unstored: &[(&str, &str)]) -> Self {
        let stored = crate::stored::own_config_map(view, NAME);
        let stored: Tree = stored.map(|(map, _)| map).unwrap_or_default();

        let mut settings = Self {
            copy_of: String::new(),
            encrypted: BTreeSet::new(),
            extends_tokens: false,
            gates: kinds::FeatureGates::default(),
            history: HistoryRetention {
                age: Duration::ZERO,
                bytes: 0,
            },
            memory_bytes_max: 0,
            memory_bytes_automatic: memory_limit::of_cluster(view),
            node_ports: (0, 0),
            pod_security: PodSecuritySettings::default(),
            required_quotas: Vec::new(),
            tokens: TokenSettings::default(),
            tolerations: TolerationSeconds::default(),
        };

        for (name, value) in DEFAULTS
            .into_iter()
            .chain(unstored.iter().copied())
            .chain(kinds::tree::entries_at(&stored, "data"))
        {
            if let Err(reason) = settings.set(name, value) {
                tracing::warn!(setting = name, reason, "ignoring a setting of the cluster");
            }
        }

        // One unknown name must not turn off the other gates.
        settings.gates = kinds::FeatureGates::from_settings(|name| stored["data"][name].as_str());
        settings
    }

    /// Changes a setting, or says what is expected.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let value = value.trim();
        let bytes = || values::quantity::whole(value).and_then(|bytes| u64::try_from(bytes).ok());

        match name {
            "acme" => check_acme_directory(value)?,
            "api-audiences" => self.tokens.set_audiences(value)?,
            // The nodes read it.
            "copy-egress" => check_ranges(value)?,
            "copy-of" => value.clone_into(&mut self.copy_of),
            // The node agents read it.
            "deleted-volumes-age" => {
                directories::age(value).ok_or("must be 0, or a time such as 12h or 7d")?;
            }
            ECDSA_SETTING => self.tokens.allows_ecdsa = value.parse().map_err(|_| "must be true or false")?,
            "encrypt-resources" => self.encrypted = resources(value)?,
            "extend-token-expiration" => {
                self.extends_tokens = value.parse().map_err(|_| "must be true or false")?
            }
            "feature-gates" => self.gates = self.gates.with_list(value)?,
            "history-age" => {
                let age = value
                    .parse::<Span>()
                    .and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));

                let age = age.ok().and_then(|age| Duration::try_from(age).ok());
                self.history.age = age.ok_or("must be a time such as 12h or 7d")?;
            }
            "history-size" => {
                let bytes = bytes().filter(|bytes| *bytes == 0 || *bytes >= HISTORY_BYTES_MIN);
                self.history.bytes = bytes.ok_or("must be 0, or a size of at least 64Mi")?;
            }
            // The ingress controller reads them.
            "ingress-proxy-protocol" | "ingress-trusted-proxies" => check_ranges(value)?,
            // The leader or the endpoints for images read them.
            "k3s-classes" if matches!(value, "true" | "false" | "on-demand") => {}
            "k3s-classes" => return Err("must be true, false or on-demand".to_owned()),
            "ingress-external-names" | "share-images" => {
                value.parse::<bool>().map_err(|_| "must be true or false")?;
            }
            "memory-limit" if value == AUTOMATIC => self.memory_bytes_max = self.memory_bytes_automatic,
            "memory-limit" => {
                let bytes = bytes()
                    .filter(|bytes| *bytes >= MEMORY_BYTES_MIN)
                    .ok_or("must be auto, or a size of at least 1Mi")?;

                self.memory_bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX);
            }
            receivers::NOTIFY | receivers::HEARTBEAT => {
                drop(receivers::NotificationReceiver::parse(name, value)?)
            }
            "pod-security" => self.pod_security = PodSecuritySettings::parse(value)?,
            "preview" => self.gates.is_preview = is_preview(value)?,
            "pushed-images-size" => drop(images::size(value).ok_or("must be a size such as 20Gi")?),
            "required-quotas" => self.required_quotas = required_quotas::parse(value)?,
            "service-account-issuer" => self.tokens.set_issuers(value)?,
            "service-account-jwks-uri" => self.tokens.set_jwks_uri(value)?,
            "service-node-port-range" => self.node_ports = port_range(value)?,
            "tolerate-not-ready" => self.tolerations.not_ready = seconds(value)?,
            "tolerate-unreachable" => self.tolerations.unreachable = seconds(value)?,
            "volume-backup-interval" => {
                volume_backups::interval(value).map_err(|why| why.to_string())?;
            }
            _ if RemovedSetting::named(name).is_some() => {}
            _ => return Err(unknown(name)),
        }

        Ok(())
    }
}

fn is_preview(value: &str) -> Result<bool, String> {
    match value {
        "" => Ok(false),
        kinds::gates::PREVIEW => Ok(true),
        _ => Err(format!("must be {} or empty", kinds::gates::PREVIEW)),
    }
}

fn unknown(name: &str) -> String {
    let names = DEFAULTS.map(|(name, _)| name);
    let nearest = values::keys::nearest(name, names).unwrap_or_default();

    format!(
        "is not a setting; there are {}; the nearest is {nearest}",
        names.join(", ")
    )
}

/// The leader reads this setting, and shows it in the Secrets of all namespaces.
fn check_acme_directory(value: &str) -> Result<(), &'static str> {
    let is_plain = |host: &http::uri::Authority| !host.host().is_empty() && !host.as_str().contains('@');
    let is_url = |url: http::Uri| url.scheme_str() == Some("https") && url.authority().is_some_and(is_plain);
    let is_valid = value.is_empty() || value.parse::<http::Uri>().is_ok_and(is_url);

    is_valid
        .then_some(())
        .ok_or("must be the URL of an ACME directory, with https:// and without a user")
}

fn seconds(value: &str) -> Result<i64, &'static str> {
    value
        .parse()
        .ok()
        .filter(|seconds| *seconds >= 0)
        .ok_or("must be a number of seconds such as 300")
}

/// Each connection to the ingress proxy is compared with all ranges, so their number is limited.
fn check_ranges(value: &str) -> Result<(), &'static str> {
    let is_valid =
        |range: &str| range.parse::<std::net::IpAddr>().is_ok() || values::cidr::parse(range).is_ok();

    let ranges = value.split(',').map(str::trim).filter(|range| !range.is_empty());

    match ranges
        .enumerate()
        .all(|(index, range)| index < 256 && is_valid(range))
    {
        true => Ok(()),
        false => Err("must be at most 256 addresses or ranges, such as 192.0.2.7,10.0.0.0/24"),
    }
}

fn port_range(value: &str) -> Result<(u16, u16), &'static str> {
    let ports = value
        .split_once('-')
        .and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));

    ports
        .filter(|(first, last)| 0 < *first && first <= last)
        .ok_or("must be a range of ports such as 30000-32767")
}

/// Built-in resources must exist. Custom ones may be defined later.
fn resources(value: &str) -> Result<BTreeSet<String>, String> {
    let check = |name: &str| {
        let known = kinds::resource::catalogue();
        let group = name.split_once('.').map_or("", |(_, group)| group);
        let is_custom = group.contains('.') && known.iter().all(|resource| resource.group != group);

        match is_custom || known.iter().any(|resource| resource.stored_as == name) {
            true => Ok(name.to_owned()),
            false => Err(format!(
                "{name} is not a resource; use plurals with their group: configmaps,deployments.apps"
            )),
        }
    };

    value
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(check)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_volumes_are_checked() {
        for (name, value, is_valid) in [
            ("volume-backup-interval", "1m", true),
            ("volume-backup-interval", "never", true),
            ("volume-backup-interval", "59s", false),
            ("volume-backup-interval", "0", false),
        ] {
            assert_eq!(check_setting(name, value).is_ok(), is_valid, "{name}={value}");
        }
    }

    #[test]
    fn values_are_checked() {
        let mut settings = LiveSettings::defaults();

        assert_eq!(
            settings.history,
            HistoryRetention {
                age: Duration::from_secs(7 * 86_400),
                bytes: 1 << 30
            }
        );

        for (name, value, is_valid) in [
            ("acme", "https://ca.example:14000/dir", true),
            ("acme", "http://ca.example/dir", false),
            ("acme", "https://me:secret@ca.example/dir", false),
            ("acme", "true", false),
            ("deleted-volumes-age", "0", true),
            ("deleted-volumes-age", "3d", true),
            ("deleted-volumes-age", "3", false),
            ("deleted-volumes-age", "-1h", false),
            ("history-age", "36h", true),
            ("history-age", "0s", true),
            ("history-age", "-1h", false),
            ("history-age", "7", false),
            ("history-size", "0", true),
            ("history-size", "1Mi", false),
            ("memory-limit", " 2Gi\n", true),
            ("memory-limit", "auto", true),
            ("memory-limit", "2GB", false),
            ("memory-limit", "512m", false),
            ("encrypt-resources", "configmaps, widgets.example.com,", true),
            ("encrypt-resources", "deployments", false),
            ("encrypt-resources", "role.rbac.authorization.k8s.io", false),
            ("ingress-trusted-proxies", "192.0.2.7, fd00::/64", true),
            ("ingress-proxy-protocol", "10.0.0.0/33", false),
            ("ingress-proxy-protocol", "true", false),
            ("history", "1h", false),
            ("service-node-port-range", "80-65535", true),
            ("service-node-port-range", "0-100", false),
            ("service-node-port-range", "200-100", false),
            ("service-node-port-range", "1-65536", false),
            ("service-account-issuer", "https://a.example, b", true),
            ("service-account-issuer", "a,a", false),
            ("service-account-issuer", "kubernetes/serviceaccount", false),
            ("service-account-jwks-uri", "http://a.example", false),
            (
                "pod-security",
                "defaults: {enforce: baseline, warn-version: v1.30}",
                true,
            ),
            ("pod-security", "defaults: {enforce: strict}", false),
            ("pod-security", "defaults: {enforce: true}", false),
            ("pod-security", "defaults: baseline", false),
            ("pod-security", "baseline", false),
            ("pod-security", "default: {enforce: baseline}", false),
            ("pod-security", "exemptions: {namespaces: [a, a]}", false),
            ("pod-security", "exemptions: {namespaces: [A]}", false),
            ("pod-security", "kind: Pod", false),
            (
                "required-quotas",
                "limitedResources: [{resource: pods, matchContains: [cpu]}]",
                true,
            ),
            (
                "required-quotas",
                "limitedResources: [{matchContains: [cpu]}]",
                false,
            ),
            (
                "required-quotas",
                "limitedResources: [{resource: pods, matchContain: [cpu]}]",
                false,
            ),
            (
                "required-quotas",
                "limitedResources: [{resource: pods, matchScopes: [{scopeName: Priority, operator: Exists}]}]",
                false,
            ),
            (
                "required-quotas",
                "limitedResources: [{resource: pods, matchScopes: [{scopeName: PriorityClass, operator: in}]}]",
                false,
            ),
            ("required-quotas", "pods", false),
            ("tolerate-not-ready", "0", true),
            ("tolerate-not-ready", "-1", false),
            ("tolerate-unreachable", "5m", false),
        ] {
            assert_eq!(settings.set(name, value).is_ok(), is_valid, "{name}={value}");
        }
    }
}
