//! Reads the annotations of ingress-nginx. `access` and `traffic` take those that they apply from an [`AnnotationReader`], which reports all
//! that are invalid or left over, also those of other controllers. Unless such an annotation only tunes, the rules of the Ingress
//! answer 503.
//!
//! Upstream: `k8s.io/ingress-nginx/internal/ingress/annotations`.

pub mod access;
pub mod traffic;

use std::collections::BTreeMap;
use std::sync::Arc;

use netproxy::views::UntypedObject;

use super::meaning::{self, AnnotationMeaning, IGNORED, NGINX, boolean, list};
use super::plan::PlanProblem;
use crate::config::{BackendTls, ClientAuth, IngressPolicy};

/// The reason of the event about an annotation that closes an Ingress because Kontiki does not know it.
pub const UNSUPPORTED: &str = "UnsupportedAnnotation";

/// What the annotations of an Ingress ask for.
#[derive(Default)]
pub struct IngressAnnotations {
    pub policy: IngressPolicy,
    pub client_auth: Option<Arc<ClientAuth>>,
    pub backend_tls: Option<BackendTls>,
    pub is_grpc: bool,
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
    /// Whether an annotation is not applied that does more than tune.
    pub lacks_protection: bool,
}

impl<'a> AnnotationReader<'a> {
    pub fn of(ingress: &'a UntypedObject) -> Self {
        Self {
            ingress,
            unread: meaning::for_controllers(ingress),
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

        let closes = AnnotationMeaning::of(name, value) != AnnotationMeaning::Tuning;

        parse(value)
            .map_err(|why| self.report("InvalidAnnotation", name, closes, &format!("is invalid: {why}")))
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
        let all = self.unread.iter().map(|(name, value)| (*name, *value));

        all.filter(|(name, value)| {
            !matches!(
                AnnotationMeaning::of(name, value),
                AnnotationMeaning::Tuning | AnnotationMeaning::Routing
            )
        })
    }

    /// Takes the annotations with which other controllers serve an Ingress only over HTTPS. Returns whether there was one.
    pub fn take_https_only(&mut self) -> bool {
        let count = self.unread.len();

        self.unread
            .retain(|name, value| AnnotationMeaning::of(name, value) != AnnotationMeaning::HttpsOnly);

        self.unread.len() < count
    }

    pub fn report_unread(&mut self) {
        for (name, value) in std::mem::take(&mut self.unread) {
            let closes = AnnotationMeaning::of(name, value) != AnnotationMeaning::Tuning;
            let reason = if closes { UNSUPPORTED } else { "IgnoredAnnotation" };
            let what = "is not supported, or depends on an annotation that is missing";
            self.report(reason, name, closes, what);
        }
    }

    /// Reports the unread annotations without closing any rule.
    pub fn ignore_unread(&mut self, why: &str) {
        for name in std::mem::take(&mut self.unread).into_keys() {
            self.warnings.push(AnnotationWarning {
                annotation: name.to_owned(),
                problem: ("IgnoredAnnotation", format!("{name} has no effect; {why}")),
            });
        }
    }

    fn report(&mut self, reason: &'static str, name: &str, closes: bool, what: &str) {
        let warning = |message| AnnotationWarning {
            annotation: name.to_owned(),
            problem: (reason, message),
        };

        if closes {
            let fix = format!("If it is safe without the annotation, list that in {IGNORED}");
            let message = format!("this Ingress answers 503, because {name} {what}. {fix}");
            self.lacks_protection = true;
            self.warnings.insert(0, warning(message));
        } else {
            let message = format!("{name} has no effect, because it {what}");
            self.warnings.push(warning(message));
        }
    }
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
