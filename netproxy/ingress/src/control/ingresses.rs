//! Plans Ingresses.

mod class;
mod closed;
mod entrance;
mod neighbours;
pub(super) mod ownership;
mod paths;
mod rules;

use std::collections::{BTreeMap, BTreeSet};

use controller_runtime::ObjectKey;
use json_tree::{Value, json};
use netproxy::views::{items, text};

use super::annotations::{AnnotationReader, AnnotationWarning, IngressAnnotations, traffic};
use super::budget::{self, ConfigBudget};
use super::claims::wildcard;
use super::context::{CachedObject, PlanContext};
use super::plan::{self, ConfigPlan, PlanProblem};
use super::shares;
use super::traits::{self, SHARED_WITH, hosts_of, secured};
use crate::config::{CertificateConfig, CompiledConfig, INGRESS};
pub use class::{TRAEFIK, foreign_because};
use class::{class_of, disowned, missing_class};
pub use entrance::entrance;
use neighbours::NeighbourAnnotations;
use ownership::HostStanding;
pub use paths::IngressPath;

/// The annotation with the seconds that a backend may take to begin its response.
const TIMEOUT: &str = "kontiki.local/timeout-seconds";
/// Number of warnings about the references and hosts of one Ingress. Each becomes an event.
const WARNINGS_MAX: usize = 16;

pub fn ingress(context: &PlanContext<'_>, ingress: &CachedObject) -> ConfigPlan {
    if let disowned @ Some(_) = disowned(context, ingress) {
        return ConfigPlan {
            warnings: missing_class(context, ingress).into_iter().collect(),
            disowned,
            ..ConfigPlan::default()
        };
    }

    let mut compiler = IngressCompiler::new(context, ingress);

    let compiled = compiler
        .config()
        .and_then(|config| shares::admitted(context, config));

    let mut warnings = Vec::new();
    let mut closed_because = compiler.closed_because.take();

    let config = compiled.unwrap_or_else(|(reason, why)| {
        let why = format!("this Ingress answers 503, because {why}");
        closed_because = Some(why.clone());
        warnings.push((reason, why));
        closed::config(context, ingress, &compiler.refused, || compiler.claims())
    });

    warnings.extend(compiler.warnings);
    warnings.extend(summarized(compiler.annotation_warnings));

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
        config: Some(config),
        status: json!({"loadBalancer": balancer}),
        warnings,
        closed_because,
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

/// Compiles one Ingress.
struct IngressCompiler<'a> {
    context: &'a PlanContext<'a>,
    ingress: &'a CachedObject,
    budget: ConfigBudget,
    timeout_ms: Option<u64>,
    annotations: IngressAnnotations,
    neighbours: NeighbourAnnotations,
    /// The hosts under `tls`. An entry without hosts gives the empty one, which stands for all.
    tls_hosts: BTreeSet<&'a str>,
    /// Whether all rules answer 503.
    is_closed: bool,
    closed_because: Option<String>,
    annotation_warnings: Vec<AnnotationWarning>,
    /// The hosts that other namespaces have.
    contested: Vec<String>,
    /// Those of them to which this namespace is not admitted. They are left out.
    refused: BTreeSet<&'a str>,
    warnings: Vec<PlanProblem>,
}

impl<'a> IngressCompiler<'a> {
    fn new(context: &'a PlanContext<'a>, ingress: &'a CachedObject) -> Self {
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
            annotations: IngressAnnotations::default(),
            neighbours: NeighbourAnnotations::default(),
            tls_hosts: items(&ingress.spec["tls"]).iter().flat_map(hosts_of).collect(),
            is_closed: false,
            closed_because: None,
            annotation_warnings: Vec::new(),
            contested: Vec::new(),
            refused: BTreeSet::new(),
            warnings: invalid.into_iter().collect(),
        }
    }

    fn config(&mut self) -> Result<CompiledConfig, PlanProblem> {
        self.claim_hosts();
        let mut reader = AnnotationReader::of(self.ingress);

        if traffic::canary(&mut reader).is_some() {
            reader.ignore_unread("a canary has the annotations of the Ingress with the same host and path");
            self.annotation_warnings = reader.warnings;
            return Ok(CompiledConfig::of(self.ingress));
        }

        let prefers_https = class_of(self.ingress) != Some(TRAEFIK);
        self.annotations = traffic::read(self.context, &mut reader, prefers_https);
        reader.report_unread();
        self.is_closed = reader.lacks_protection;

        if self.is_closed {
            self.closed_because = reader.warnings.first().map(|warning| warning.problem.1.clone());
        }

        self.annotation_warnings = reader.warnings;

        let certificates = self.certificates()?;
        let streams = self.streams()?;

        budget::checked(CompiledConfig {
            routes: self.routes()?,
            streams,
            policy: std::mem::take(&mut self.annotations.policy),
            certificates,
            ..self.claims()
        })
    }

    /// A configuration that has only what the Ingress is to its hosts.
    fn claims(&self) -> CompiledConfig {
        let is_guest = self.contested.len() > self.refused.len();
        let has_guests = self.ingress.metadata.annotations.contains_key(SHARED_WITH);

        // A default backend or a default certificate that goes to another namespace costs no rule with a host.
        let rules = items(&self.ingress.spec["rules"]);
        let loses_rule = rules
            .iter()
            .any(|rule| self.refused.contains(text(&rule["host"])));

        CompiledConfig {
            contested: self.contested.clone(),
            keeps_hosts: true,
            is_exclusive: !is_guest && !has_guests,
            is_refused: loses_rule || (rules.is_empty() && !self.refused.is_empty()),
            ..CompiledConfig::of(self.ingress)
        }
    }

    /// Warns about rules that answer 503.
    fn warn_of_closure(&mut self, problem: PlanProblem) {
        self.closed_because.get_or_insert_with(|| problem.1.clone());
        self.warn(problem);
    }

    fn warn(&mut self, problem: PlanProblem) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&problem) {
            self.warnings.push(problem);
        }
    }

    /// Finds the hosts that other namespaces have, and warns about each refusal.
    fn claim_hosts(&mut self) {
        let namespace = &self.ingress.metadata.namespace;

        for host in traits::named_hosts(self.ingress) {
            let shown = ownership::shown(host);

            let problem = match ownership::standing(self.context, self.ingress, host) {
                HostStanding::Owner { refused: None } => continue,
                HostStanding::Owner { refused: Some(other) } => (
                    "HostConflict",
                    format!(
                        "an Ingress in the namespace {other} also names the host {shown}, and is refused; to admit it, list {other} in the annotation {SHARED_WITH}"
                    ),
                ),
                HostStanding::Guest => {
                    self.contested.push(host.to_owned());
                    continue;
                }
                HostStanding::Refused { owner } => {
                    self.contested.push(host.to_owned());
                    self.refused.insert(host);

                    (
                        "HostRefused",
                        format!(
                            "the host {shown} is not served for this Ingress, because it belongs to the namespace {owner}; choose another host, or have {namespace} listed in the annotation {SHARED_WITH} of an Ingress there"
                        ),
                    )
                }
            };

            if !(host.is_empty() && self.needs_no_default()) {
                self.warn(problem);
            }
        }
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
