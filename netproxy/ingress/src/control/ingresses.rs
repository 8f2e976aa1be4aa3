//! Plans Ingresses, and the entrance that they share.

mod rules;

use std::collections::{BTreeMap, BTreeSet};

use controller_runtime::ObjectKey;
use json_tree::{Value, json};
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{UntypedObject, items, text};

use super::annotations::{AnnotationReader, AnnotationWarning, IngressAnnotations, traffic};
use super::budget::{self, ConfigBudget};
use super::claims::wildcard;
use super::context::{PlanContext, PlanInputKind};
use super::plan::{self, CLASS, CONTROLLER, ConfigPlan, PlanProblem};
use super::settings::{self, SHARED_HOSTS};
use super::shares;
use crate::config::{CertificateConfig, CompiledConfig, INGRESS, ListenerConfig};

/// The annotation with the seconds that a backend may take to begin its response.
const TIMEOUT: &str = "kontiki.local/timeout-seconds";
/// The class of k3s, which Kontiki serves on request.
pub const TRAEFIK: &str = "traefik";
/// Number of warnings about the references and hosts of one Ingress. Each becomes an event.
const WARNINGS_MAX: usize = 16;

fn listeners() -> [ListenerConfig; 2] {
    [(80, false), (443, true)].map(|(port, is_tls)| ListenerConfig {
        address: (INGRESS.to_owned(), port),
        host: String::new(),
        is_tls,
        ..ListenerConfig::default()
    })
}

fn class_of(ingress: &UntypedObject) -> Option<&str> {
    let annotated = ingress
        .metadata
        .annotations
        .get("kubernetes.io/ingress.class")
        .map(String::as_str);

    ingress.spec["ingressClassName"].as_str().or(annotated)
}

fn is_ours(context: &PlanContext<'_>, ingress: &UntypedObject) -> bool {
    disowned(context, ingress).is_none()
}

fn disowned(context: &PlanContext<'_>, ingress: &UntypedObject) -> Option<String> {
    let classes = match class_of(ingress) {
        Some(name) => context
            .get(PlanInputKind::IngressClass, &ObjectKey::new("", name))
            .into_iter()
            .collect::<Vec<_>>(),
        None => context.all(PlanInputKind::IngressClass),
    };

    foreign_because(ingress, classes.iter().map(|class| &***class))
}

/// Why Kontiki leaves an Ingress to other controllers. One without a class is ours while the cluster has no other controller.
pub fn foreign_because<'a>(
    ingress: &UntypedObject,
    mut classes: impl Iterator<Item = &'a UntypedObject>,
) -> Option<String> {
    let is_foreign = |class: &&UntypedObject| class.spec["controller"] != CONTROLLER;

    let Some(name) = class_of(ingress) else {
        let other = classes
            .filter(is_foreign)
            .map(|class| &class.metadata.name)
            .min()?;

        return Some(format!(
            "it has no class, and the IngressClass {other} belongs to another controller"
        ));
    };

    match classes.find(|class| class.metadata.name == name) {
        None => Some(format!("its IngressClass {name:.253} does not exist")),
        Some(class) => {
            is_foreign(&class).then(|| format!("its IngressClass {name} belongs to another controller"))
        }
    }
}

/// The ports 80 and 443 are taken only while an Ingress needs them.
pub fn entrance(context: &PlanContext<'_>) -> ConfigPlan {
    if !context.any(PlanInputKind::Ingress, |ingress| is_ours(context, ingress)) {
        return ConfigPlan::default();
    }

    let mut settings = settings::of_listeners(context);
    settings.has_fallback_certificate = settings::applies_annotations(context);

    let config = CompiledConfig {
        listeners: listeners().into(),
        settings,
        ..CompiledConfig::default()
    };

    ConfigPlan {
        config: Some(config),
        ports: listeners().map(|listener| listener.address.1).into(),
        ..ConfigPlan::default()
    }
}

pub fn ingress(context: &PlanContext<'_>, ingress: &UntypedObject) -> ConfigPlan {
    if let disowned @ Some(_) = disowned(context, ingress) {
        return ConfigPlan {
            warnings: missing_class(context, ingress).into_iter().collect(),
            disowned,
            ..ConfigPlan::default()
        };
    }

    let restrictions = restrictions_of_traefik(ingress);

    if !restrictions.is_empty() && !settings::applies_annotations(context) && has_added_traefik(context) {
        let why = format!(
            "this Ingress is not served, because it may rely on {} for its protection and Kontiki is not Traefik; remove the annotation, or install Traefik",
            restrictions.join(" and ")
        );

        let disowned = Some("it may rely on Traefik for its protection".to_owned());
        let status = json!({"loadBalancer": {"ingress": []}});

        return ConfigPlan {
            status,
            warnings: vec![("UnsupportedAnnotation", why)],
            disowned,
            ..ConfigPlan::default()
        };
    }

    let mut compiler = IngressCompiler::new(context, ingress);

    let config = compiler
        .config()
        .and_then(|config| shares::admitted(context, config));

    // An Ingress that has grown too large keeps its earlier rules, unless these may be for a host of another namespace.
    let mut keeps_config = config.is_err() && compiler.refused.is_empty();
    let mut warnings = compiler.warnings;
    warnings.splice(..0, config.as_ref().err().cloned());
    warnings.extend(summarized(compiler.annotation_warnings));
    let mut config = config.ok();

    // The earlier rules may lack a protection that the Ingress has now.
    if keeps_config
        && compiler.applies_annotations
        && AnnotationReader::of(ingress).protections().next().is_some()
    {
        let name = plan::name_of(PlanInputKind::Ingress, &ingress.metadata.key());

        let stored = context.get(
            PlanInputKind::CompiledConfig,
            &ObjectKey::new(INGRESS_NAMESPACE, name),
        );

        config = stored.and_then(|secret| budget::checked(CompiledConfig::decode(&secret)?.closed()).ok());
        keeps_config = false;
    }

    let balancer = match plan::addresses(context, INGRESS) {
        Ok(entries) => {
            let shown = |entry: &Value| {
                if entry["ip"].is_string() {
                    json!({"ip": entry["ip"]})
                } else {
                    json!({"hostname": entry["hostname"]})
                }
            };

            json!({"ingress": entries.iter().map(shown).collect::<Vec<_>>()})
        }
        Err(why) => {
            warnings.extend(why.map(|why| ("AddressNotAssigned", why)));
            json!({"ingress": []})
        }
    };

    ConfigPlan {
        config,
        keeps_config,
        status: json!({"loadBalancer": balancer}),
        warnings,
        ..ConfigPlan::default()
    }
}

/// The recorder merges ten events with one reason and different messages, so the last warning of a long list names the rest.
fn summarized(mut warnings: Vec<AnnotationWarning>) -> Vec<PlanProblem> {
    const SINGLE_MAX: usize = 8;

    let rest = if warnings.len() > SINGLE_MAX + 1 {
        warnings.split_off(SINGLE_MAX)
    } else {
        Vec::new()
    };
    let mut problems: Vec<PlanProblem> = warnings.into_iter().map(|warning| warning.problem).collect();

    if !rest.is_empty() {
        let mut names = Vec::new();

        for warning in &rest {
            if let Some((_prefix, name)) = warning.annotation.split_once('/') {
                names.push(name);
            }
        }

        let message = format!(
            "{} further annotations are not applied: {:.900}",
            rest.len(),
            names.join(", ")
        );
        problems.push(("IgnoredAnnotation", message));
    }

    problems
}

/// The warning for an Ingress whose class does not exist.
fn missing_class(context: &PlanContext<'_>, ingress: &UntypedObject) -> Option<PlanProblem> {
    let name = class_of(ingress).filter(|name| {
        context
            .get(PlanInputKind::IngressClass, &ObjectKey::new("", *name))
            .is_none()
    })?;

    let fix = match name {
        TRAEFIK => "run `kontiki config set k3s-classes=true`",
        "nginx" => "create this class with the controller kontiki.local/ingress",
        _ => "install its controller",
    };

    let why = format!(
        "the IngressClass {name:.253} does not exist, so this Ingress may not be served; use the class {CLASS}, or {fix}"
    );

    Some(("IngressClassNotFound", why))
}

/// Whether the class `traefik` is from the setting `k3s-classes`. The Ingresses of one that a user has made stay served.
fn has_added_traefik(context: &PlanContext<'_>) -> bool {
    context
        .get(PlanInputKind::IngressClass, &ObjectKey::new("", TRAEFIK))
        .is_some_and(|class| {
            class
                .metadata
                .labels
                .get("app.kubernetes.io/managed-by")
                .is_some_and(|manager| manager == "kontiki")
        })
}

/// The annotations of Traefik that may restrict the access to an Ingress of that class.
fn restrictions_of_traefik(ingress: &UntypedObject) -> Vec<&str> {
    let is_of_router = |name: &&str| {
        class_of(ingress) == Some(TRAEFIK) && name.starts_with("traefik.ingress.kubernetes.io/router.")
    };

    AnnotationReader::of(ingress)
        .protections()
        .map(|(name, _)| name)
        .filter(is_of_router)
        .collect()
}

/// Compiles one Ingress.
struct IngressCompiler<'a> {
    context: &'a PlanContext<'a>,
    ingress: &'a UntypedObject,
    budget: ConfigBudget,
    timeout_ms: Option<u64>,
    applies_annotations: bool,
    annotations: IngressAnnotations,
    siblings: rules::SiblingIngresses,
    /// Whether all rules answer 503.
    is_closed: bool,
    annotation_warnings: Vec<AnnotationWarning>,
    /// The hosts that are left out because other namespaces have them.
    refused: BTreeSet<&'a str>,
    warnings: Vec<PlanProblem>,
}

impl<'a> IngressCompiler<'a> {
    fn new(context: &'a PlanContext<'a>, ingress: &'a UntypedObject) -> Self {
        let timeout = ingress
            .metadata
            .annotations
            .get(TIMEOUT)
            .map(|text| text.parse::<u32>())
            .transpose();

        let invalid = timeout.is_err().then(|| {
            (
                "InvalidAnnotation",
                format!("{TIMEOUT} must be a number of seconds"),
            )
        });

        let timeout_ms = timeout
            .unwrap_or_default()
            .map(|seconds| u64::from(seconds) * 1000);

        Self {
            context,
            ingress,
            budget: ConfigBudget::default(),
            timeout_ms,
            applies_annotations: settings::applies_annotations(context),
            annotations: IngressAnnotations::default(),
            siblings: rules::SiblingIngresses::default(),
            is_closed: false,
            annotation_warnings: Vec::new(),
            refused: BTreeSet::new(),
            warnings: invalid.into_iter().collect(),
        }
    }

    fn config(&mut self) -> Result<CompiledConfig, PlanProblem> {
        let is_exclusive = settings::refuses_shared_hosts(self.context);
        let contested = self.contested(is_exclusive);
        let mut reader = AnnotationReader::of(self.ingress);
        let is_canary = self.applies_annotations && traffic::canary(&mut reader).is_some();

        if is_canary {
            reader.ignore_unread("a canary has the annotations of the Ingress with the same host and path");
        } else if self.applies_annotations {
            self.annotations =
                traffic::read(self.context, &mut reader, class_of(self.ingress) != Some(TRAEFIK));

            reader.report_unread();
            self.is_closed = reader.lacks_protection;
        } else {
            // The solvers of cert-manager have this annotation, and allow all addresses.
            reader.skip_open_ranges();

            reader.ignore_unread(
                "the Ingress is served without it until `kontiki config set ingress-annotations=apply`",
            );
        }

        self.annotation_warnings = reader.warnings;

        if is_canary {
            return Ok(CompiledConfig::of(self.ingress));
        }

        let certificates = self.certificates()?;
        let streams = self.streams(&contested)?;

        budget::checked(CompiledConfig {
            routes: self.routes(&certificates)?,
            streams,
            policy: std::mem::take(&mut self.annotations.policy),
            is_unprotected: reader.lacks_protection && !self.is_closed,
            certificates,
            contested,
            is_exclusive,
            ..CompiledConfig::of(self.ingress)
        })
    }

    fn warn(&mut self, problem: PlanProblem) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&problem) {
            self.warnings.push(problem);
        }
    }

    /// Returns the hosts that other namespaces have, and warns about all that they name.
    fn contested(&mut self, refuses: bool) -> Vec<String> {
        let context = self.context;
        let metadata = &self.ingress.metadata;
        let spec = &self.ingress.spec;
        let routed = items(&spec["rules"]).iter().map(|rule| text(&rule["host"]));

        let named = routed
            .chain(secured(self.ingress).flat_map(hosts_of))
            .chain(spec["defaultBackend"].is_object().then_some(""));

        let name = plan::name_of(PlanInputKind::Ingress, &metadata.key());
        let mut contested = Vec::new();

        for host in named.collect::<BTreeSet<_>>() {
            let Some(rival) = context.rival(host, &metadata.namespace) else {
                continue;
            };

            let yields = context.claims.yields(&name, host, rival);
            contested.extend(yields.then(|| host.to_owned()));
            self.refused.extend((yields && refuses).then_some(host));

            if !(host.is_empty() && self.needs_no_default()) {
                self.warn(conflict(host, &rival.by.namespace, (yields, refuses)));
            }
        }

        contested
    }

    /// Whether each rule has a host that one of the certificates without hosts names. It then does not matter which namespace
    /// has the default certificate.
    fn needs_no_default(&self) -> bool {
        let spec = &self.ingress.spec;
        let namespace = &self.ingress.metadata.namespace;
        let unlisted = secured(self.ingress).filter(|tls| items(&tls["hosts"]).is_empty());
        let secrets: BTreeSet<_> = unlisted.map(|tls| text(&tls["secretName"])).collect();
        let found = |name| plan::certificate(self.context, &ObjectKey::new(namespace, name)).ok();
        let secrets: Vec<_> = secrets.into_iter().filter_map(found).collect();

        let names: BTreeSet<_> = secrets
            .iter()
            .flat_map(|secret| secret.names())
            .map(String::as_str)
            .collect();

        let is_named =
            |host: &str| names.contains(host) || wildcard(host).is_some_and(|wide| names.contains(&*wide));

        let rules = items(&spec["rules"]);

        !rules.is_empty()
            && !spec["defaultBackend"].is_object()
            && rules.iter().all(|rule| is_named(text(&rule["host"])))
    }

    /// One for each Secret, however often it is named. The first usable Secret of a host counts.
    fn certificates(&mut self) -> Result<Vec<CertificateConfig>, PlanProblem> {
        let mut certificates = Vec::new();
        let mut positions = BTreeMap::new();
        let mut taken = self.refused.clone();

        for tls in secured(self.ingress) {
            let name = text(&tls["secretName"]);

            let found = plan::certificate(
                self.context,
                &ObjectKey::new(&self.ingress.metadata.namespace, name),
            );

            let Ok(secret) = found.map_err(|problem| self.warn(problem)) else {
                continue;
            };

            let hosts: Vec<_> = hosts_of(tls).filter(|host| taken.insert(host)).collect();

            let names = if items(&tls["hosts"]).is_empty() {
                secret.names()
            } else {
                &[]
            };

            if hosts.is_empty() && names.is_empty() {
                continue;
            }

            let at = *positions.entry(name).or_insert(certificates.len());

            if at == certificates.len() {
                let pair = self.budget.take(secret.pair())?.map(str::to_owned);

                certificates.push(CertificateConfig {
                    address: (INGRESS.to_owned(), 443),
                    pair,
                    ..CertificateConfig::default()
                });
            }

            for host in hosts {
                certificates[at].hosts.push(self.budget.take(host)?.to_owned());
            }

            if certificates[at].names.is_empty() && !names.is_empty() {
                certificates[at].names = self.budget.take(names)?.to_vec();
            }
        }

        Ok(certificates)
    }
}

/// The entries of `spec.tls` that name a Secret.
fn secured(ingress: &UntypedObject) -> impl Iterator<Item = &Value> {
    items(&ingress.spec["tls"])
        .iter()
        .filter(|tls| tls["secretName"].is_string())
}

fn hosts_of(tls: &Value) -> impl Iterator<Item = &str> {
    let hosts = items(&tls["hosts"]);
    hosts.iter().map(text).chain(hosts.is_empty().then_some(""))
}

/// The warning about a host that an Ingress of another namespace names too, directly or by a wildcard.
fn conflict(host: &str, namespace: &str, (yields, refuses): (bool, bool)) -> PlanProblem {
    let host = if host.is_empty() {
        "* (rules and certificates without a host)"
    } else {
        host
    };

    let setting = format!("the cluster setting {SHARED_HOSTS}");

    match (yields, refuses) {
        (true, true) => (
            "HostRefused",
            format!(
                "the host {host} is not served for this Ingress, because the namespace {namespace} had it first and {setting} is refuse; choose another host"
            ),
        ),
        (true, false) => (
            "HostConflict",
            format!("the namespace {namespace} had the host {host} first; the rules of both are merged"),
        ),
        (false, true) => (
            "HostConflict",
            format!("an Ingress in the namespace {namespace} also names the host {host}, and is refused"),
        ),
        (false, false) => (
            "HostConflict",
            format!(
                "an Ingress in the namespace {namespace} also names the host {host} and can receive its requests; {setting}=refuse prevents this"
            ),
        ),
    }
}
