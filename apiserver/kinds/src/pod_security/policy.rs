//! Parses the labels of a namespace that specify its Pod Security Standards.
//!
//! Upstream: `k8s.io/pod-security-admission/api`.

use std::fmt;

use crate::field::{self, FieldError, FieldErrors, FieldPath};

/// The common prefix of the labels.
const PREFIX: &str = "pod-security.kubernetes.io/";

/// A level of the standards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecurityLevel {
    /// No restrictions.
    Privileged,
    /// Forbids known privilege escalations.
    Baseline,
    /// Enforces the best practices for hardened pods.
    Restricted,
}

impl SecurityLevel {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "privileged" => Ok(SecurityLevel::Privileged),
            "baseline" => Ok(SecurityLevel::Baseline),
            "restricted" => Ok(SecurityLevel::Restricted),
            _ => Err("must be one of privileged, baseline, restricted"),
        }
    }
}

/// The version of the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecurityVersion {
    /// Version 1.x.
    Minor(u32),
    /// The latest version.
    Latest,
}

impl SecurityVersion {
    fn parse(text: &str) -> Result<Self, &'static str> {
        const WRONG: &str = "must be \"latest\" or \"v1.x\"";

        if text == "latest" {
            return Ok(SecurityVersion::Latest);
        }

        let digits = text.strip_prefix("v1.").ok_or(WRONG)?;

        let is_number =
            digits.bytes().all(|byte| byte.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'));

        if !is_number {
            return Err(WRONG);
        }

        digits.parse().map(SecurityVersion::Minor).map_err(|_| WRONG)
    }

    /// The minor version; larger than every other for the latest.
    pub(super) fn minor(self) -> u32 {
        match self {
            SecurityVersion::Minor(minor) => minor,
            SecurityVersion::Latest => u32::MAX,
        }
    }
}

/// A level and a version, such as `baseline:latest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are explained by their types")]
pub struct SecurityStandard {
    pub level: SecurityLevel,
    pub version: SecurityVersion,
}

impl SecurityStandard {
    const NONE: SecurityStandard = SecurityStandard {
        level: SecurityLevel::Privileged,
        version: SecurityVersion::Latest,
    };

    /// Whether a pod that complies with `old` may violate this standard.
    pub fn asks_more_than(self, old: SecurityStandard) -> bool {
        let relaxes = self.version == old.version && self.level <= old.level;
        self != old && self.level != SecurityLevel::Privileged && !relaxes
    }
}

impl fmt::Display for SecurityStandard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            SecurityLevel::Privileged => "privileged",
            SecurityLevel::Baseline => "baseline",
            SecurityLevel::Restricted => "restricted",
        };

        match self.version {
            SecurityVersion::Minor(minor) => write!(f, "{level}:v1.{minor}"),
            SecurityVersion::Latest => write!(f, "{level}:latest"),
        }
    }
}

/// The standards of namespaces without labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of a policy")]
pub struct SecurityDefaults {
    pub enforce: SecurityStandard,
    pub audit: SecurityStandard,
    pub warn: SecurityStandard,
}

impl Default for SecurityDefaults {
    fn default() -> Self {
        Self {
            enforce: SecurityStandard::NONE,
            audit: SecurityStandard::NONE,
            warn: SecurityStandard::NONE,
        }
    }
}

impl SecurityDefaults {
    /// Parses the field `defaults` of a PodSecurityConfiguration. `value` returns the empty text for a missing key.
    pub fn parse<'a>(value: impl Fn(&str) -> &'a str) -> Result<Self, String> {
        let mode = |name: &str| {
            let key = format!("{name}-version");
            let or = |text: &'a str, default| if text.is_empty() { default } else { text };

            let level = SecurityLevel::parse(or(value(name), "privileged"))
                .map_err(|why| format!("defaults.{name} {why}"))?;

            let version = SecurityVersion::parse(or(value(&key), "latest"))
                .map_err(|why| format!("defaults.{key} {why}"))?;

            Ok::<_, String>(SecurityStandard { level, version })
        };

        Ok(Self {
            enforce: mode("enforce")?,
            audit: mode("audit")?,
            warn: mode("warn")?,
        })
    }
}

/// The standards for the pods of a namespace.
#[derive(Debug, Clone, PartialEq)]
pub struct SecurityPolicy {
    /// Pods that violate this standard are rejected.
    pub enforce: SecurityStandard,
    /// Violations of this standard are noted in the audit log.
    pub audit: SecurityStandard,
    /// Clients get a warning for objects that violate this standard.
    pub warn: SecurityStandard,
    /// The errors in the labels.
    pub errors: FieldErrors,
}

impl SecurityPolicy {
    /// Parses the labels of a namespace. For an invalid level, `enforce` is restricted, and the other modes
    /// are privileged.
    pub fn of<'a>(labels: impl IntoIterator<Item = (&'a str, &'a str)>) -> SecurityPolicy {
        Self::with_defaults(labels, SecurityDefaults::default())
    }

    /// Like [`SecurityPolicy::of`], with other standards where the labels name none.
    pub fn with_defaults<'a>(
        labels: impl IntoIterator<Item = (&'a str, &'a str)>,
        defaults: SecurityDefaults,
    ) -> SecurityPolicy {
        let own: Vec<(&str, &str)> = labels
            .into_iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?, value)))
            .collect();

        if own.is_empty() {
            let SecurityDefaults { enforce, audit, warn } = defaults;

            return SecurityPolicy {
                enforce,
                audit,
                warn,
                errors: FieldErrors::new(),
            };
        }

        let value = |name: &str| own.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
        let mut errors = FieldErrors::new();

        let mut mode = |name: &str, key: &str, mut standard: SecurityStandard, fallback: SecurityLevel| {
            let level = value(name).map(SecurityLevel::parse);

            if let Some(level) = level {
                standard.level = level.unwrap_or_else(|text| {
                    errors.push(invalid_label(name, value(name), text));
                    fallback
                });
            }

            let is_given = level.is_some();

            if let Some(version) = value(key).map(SecurityVersion::parse) {
                standard.version = version.unwrap_or_else(|text| {
                    errors.push(invalid_label(key, value(key), text));
                    SecurityVersion::Latest
                });
            }

            (standard, is_given, level.is_some_and(|level| level.is_ok()))
        };

        let (enforce, _, is_enforced) = mode(
            "enforce",
            "enforce-version",
            defaults.enforce,
            SecurityLevel::Restricted,
        );

        let (audit, ..) = mode(
            "audit",
            "audit-version",
            defaults.audit,
            SecurityLevel::Privileged,
        );

        let (mut warn, has_warn, _) = mode("warn", "warn-version", defaults.warn, SecurityLevel::Privileged);

        // If only `enforce` is specified, clients also get warnings for objects with a pod template.
        if !has_warn && is_enforced && enforce.level > warn.level {
            warn.level = enforce.level;

            if value("warn-version").is_none() {
                warn.version = enforce.version;
            }
        }

        SecurityPolicy {
            enforce,
            audit,
            warn,
            errors,
        }
    }
}

fn invalid_label(name: &str, value: Option<&str>, text: &str) -> FieldError {
    field::invalid(
        &FieldPath::new("metadata.labels").key(&format!("{PREFIX}{name}")),
        value.unwrap_or_default(),
        text,
    )
}
