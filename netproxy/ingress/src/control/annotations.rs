//! Reads the annotations of ingress-nginx. `access` and `traffic` take those that they apply from an [`AnnotationReader`], which reports all
//! that are invalid or left over. If such an annotation protects, the rules of the Ingress answer 503.
//!
//! Upstream: `k8s.io/ingress-nginx/internal/ingress/annotations`.

pub mod access;
pub mod traffic;

use std::collections::BTreeMap;
use std::sync::Arc;

use netproxy::views::UntypedObject;

use super::context::NGINX;
use super::plan::PlanProblem;
use crate::config::{BackendTls, ClientAuth, IngressPolicy, SourceRanges};

/// The annotation with the names of the annotations that an Ingress can do without.
const IGNORED: &str = "kontiki.local/ignore-annotations";

const FOREIGN: [&str; 6] = [
    NGINX,
    "ingress.kubernetes.io/",
    "nginx.org/",
    "nginx.com/",
    "appprotect.f5.com/",
    "traefik.",
];

/// Parts of the names of annotations that protect. Unknown and misspelt annotations count too.
const PROTECTING: [&str; 22] = [
    "allowed-hosts",
    "allowlist",
    "app-protect",
    "auth",
    "backend-protocol",
    "denylist",
    "jwt",
    "limit",
    "middlewares",
    "modsecurity",
    "owasp",
    "passthrough",
    "policies",
    "proxy-ssl-name",
    "proxy-ssl-secret",
    "proxy-ssl-verify",
    "satisfy",
    "snippet",
    "source-range",
    "tls.options",
    "whitelist",
    "force-ssl-redirect",
];

/// The exceptions, whose absence admits no further client.
const TUNING: [&str; 7] = [
    "auth-cache",
    "auth-keepalive",
    "auth-realm",
    "enable-global-auth",
    "limit-rate",
    "modsecurity-transaction-id",
    "proxy-ssl-verify-depth",
];

/// What the annotations of an Ingress ask for.
#[derive(Default)]
pub struct IngressAnnotations {
    pub policy: IngressPolicy,
    pub client_auth: Option<Arc<ClientAuth>>,
    pub backend_tls: Option<BackendTls>,
    pub is_grpc: bool,
    pub has_patterns: bool,
    pub is_passthrough: bool,
    pub forces_https: bool,
    pub app_root: Option<String>,
}

/// Why one annotation is not applied.
pub struct AnnotationWarning {
    /// The full name, with its prefix.
    pub annotation: String,
    pub problem: PlanProblem,
}

/// The annotations of other controllers on one Ingress.
pub struct AnnotationReader<'a> {
    pub ingress: &'a UntypedObject,
    unread: BTreeMap<&'a str, &'a str>,
    /// Those about protecting annotations come first.
    pub warnings: Vec<AnnotationWarning>,
    /// Whether a protecting annotation is not applied.
    pub lacks_protection: bool,
}

impl<'a> AnnotationReader<'a> {
    pub fn of(ingress: &'a UntypedObject) -> Self {
        let all = &ingress.metadata.annotations;

        let mut unread: BTreeMap<_, _> = all
            .iter()
            .map(|(name, value)| (name.as_str(), value.trim()))
            .collect();

        unread.retain(|name, _| FOREIGN.iter().any(|prefix| name.starts_with(prefix)));

        // Charts repeat annotations with the former prefix.
        unread.retain(|name, value| {
            all.get(&format!("nginx.{name}"))
                .is_none_or(|twin| twin.trim() != *value)
        });

        for name in all.get(IGNORED).into_iter().flat_map(|names| list(names)) {
            unread.remove(name);
        }

        Self {
            ingress,
            unread,
            warnings: Vec::new(),
            lacks_protection: false,
        }
    }

    /// Takes an annotation of ingress-nginx. Charts write empty values for those that are not set.
    pub fn parsed<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        let (name, value) = self
            .unread
            .remove_entry(format!("{NGINX}{name}").as_str())
            .filter(|(_, value)| !value.is_empty())?;

        parse(value)
            .map_err(|why| {
                self.report(
                    "InvalidAnnotation",
                    name,
                    has_protecting_name(name),
                    &format!("is invalid: {why}"),
                )
            })
            .ok()
    }

    pub fn flag(&mut self, name: &str) -> Option<bool> {
        self.parsed(name, |value| {
            boolean(value).ok_or_else(|| "use true or false".to_owned())
        })
    }

    pub fn number(&mut self, name: &str) -> Option<u32> {
        self.parsed(name, |value| {
            value.parse().map_err(|_| "use a whole number".to_owned())
        })
    }

    pub fn one_of(&mut self, name: &str, choices: &[&'static str]) -> Option<&'static str> {
        self.parsed(name, |value| {
            let found = choices.iter().find(|choice| choice.eq_ignore_ascii_case(value));

            found
                .copied()
                .ok_or_else(|| format!("use {}", choices.join(" or ")))
        })
    }

    /// Reports a protecting annotation of ingress-nginx that does not fit the rest of the Ingress.
    pub fn refuse(&mut self, name: &str, why: &str) {
        self.report("InvalidAnnotation", &format!("{NGINX}{name}"), true, why);
    }

    /// The unread annotations that protect.
    pub fn protections(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.unread
            .iter()
            .map(|(name, value)| (*name, *value))
            .filter(|(name, value)| protects(name, value))
    }

    /// Takes the lists of allowed addresses that exclude none.
    pub fn skip_open_ranges(&mut self) {
        let is_open = |value| SourceRanges::parse(value).is_ok_and(|ranges| ranges.contains_all());

        self.unread
            .retain(|name, value| !(name.ends_with("/whitelist-source-range") && is_open(value)));
    }

    pub fn report_unread(&mut self) {
        for (name, value) in std::mem::take(&mut self.unread) {
            let reason = if protects(name, value) {
                "UnsupportedAnnotation"
            } else {
                "IgnoredAnnotation"
            };

            self.report(
                reason,
                name,
                protects(name, value),
                "is not supported, or depends on an annotation that is missing",
            );
        }
    }

    /// Reports the unread annotations without closing any rule.
    pub fn ignore_unread(&mut self, why: &str) {
        for (name, value) in std::mem::take(&mut self.unread) {
            let warning = AnnotationWarning {
                annotation: name.to_owned(),
                problem: ("IgnoredAnnotation", format!("{name} has no effect; {why}")),
            };

            if protects(name, value) {
                self.lacks_protection = true;
                self.warnings.insert(0, warning);
            } else {
                self.warnings.push(warning);
            }
        }
    }

    fn report(&mut self, reason: &'static str, name: &str, closes: bool, what: &str) {
        let warning = |message| AnnotationWarning {
            annotation: name.to_owned(),
            problem: (reason, message),
        };

        if closes {
            let fix = format!("To serve it without this protection, list the annotation in {IGNORED}");
            let message = format!("this Ingress answers 503, because {name} {what}. {fix}");
            self.lacks_protection = true;
            self.warnings.insert(0, warning(message));
        } else {
            let message = format!("{name} has no effect, because it {what}");
            self.warnings.push(warning(message));
        }
    }
}

fn has_protecting_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    PROTECTING.iter().any(|part| name.contains(part)) && !TUNING.iter().any(|part| name.contains(part))
}

fn protects(name: &str, value: &str) -> bool {
    match name.ends_with("router.entrypoints") {
        true => list(value).any(|port| !matches!(port, "web" | "websecure")),
        false => has_protecting_name(name) && !matches!(value, "" | "false" | "off" | "HTTP"),
    }
}

fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" | "on" => Some(true),
        "false" | "f" | "0" | "off" => Some(false),
        _ => None,
    }
}

fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// The name of a header, a method or a cookie.
fn token(value: &str) -> Result<String, String> {
    match value.len() <= 256 && http::HeaderName::try_from(value).is_ok() {
        true => Ok(value.to_owned()),
        false => Err("use names of at most 256 letters, digits and hyphens".to_owned()),
    }
}

fn tokens(value: &str) -> Result<Vec<String>, String> {
    if list(value).count() > 64 {
        Err("use at most 64 names".to_owned())
    } else {
        list(value).map(token).collect()
    }
}

/// A text that may be a part of a header.
fn line(value: &str) -> Result<String, String> {
    match value.len() <= 2048 && !value.contains(char::is_control) {
        true => Ok(value.to_owned()),
        false => Err("use one line of at most 2048 bytes".to_owned()),
    }
}

fn pattern(value: &str) -> Result<String, String> {
    values::patterns::check(value)
        .map(|()| value.to_owned())
        .map_err(|error| error.to_string())
}
