//! Plans Ingresses, and the entrance that they share.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::{Value, json};
use netproxy::views::{Object, items, text};
use runtime::Key;

use super::budget::{self, Budget};
use super::context::{Kind, PlanContext, SETTINGS};
use super::plan::{self, CLASS, CONTROLLER, Plan, Problem};
use crate::config::{Backend, Certificate, CompiledConfig, INGRESS, Listener, Match, PathKind, Route, Rule};

/// The annotation with the seconds that a backend may take to begin its response.
const TIMEOUT: &str = "kontiki.local/timeout-seconds";
/// The setting of the cluster for hosts that Ingresses of several namespaces name: `warn` or `refuse`.
const SHARED_HOSTS: &str = "ingress-shared-hosts";
/// The class of k3s, which Kontiki serves on request.
const TRAEFIK: &str = "traefik";
/// Number of warnings about the references and hosts of one Ingress. Each becomes an event.
const WARNINGS_MAX: usize = 16;

fn listeners() -> [Listener; 2] {
    [(80, false), (443, true)].map(|(port, is_tls)| Listener {
        address: (INGRESS.to_owned(), port),
        host: String::new(),
        is_tls,
    })
}

fn class_of(ingress: &Object) -> Option<&str> {
    let annotated = ingress.metadata.annotations.get("kubernetes.io/ingress.class").map(String::as_str);
    ingress.spec["ingressClassName"].as_str().or(annotated)
}

/// An Ingress without a class is ours while the cluster has no other controller.
fn is_ours(context: &PlanContext<'_>, ingress: &Object) -> bool {
    match class_of(ingress) {
        Some(name) => context
            .get(Kind::IngressClass, &Key::new("", name))
            .is_some_and(|class| class.spec["controller"] == CONTROLLER),
        None => context.all(Kind::IngressClass).iter().all(|class| class.spec["controller"] == CONTROLLER),
    }
}

/// The ports 80 and 443 are taken only while an Ingress needs them.
pub fn entrance(context: &PlanContext<'_>) -> Plan {
    if !context.all(Kind::Ingress).iter().any(|ingress| is_ours(context, ingress)) {
        return Plan::default();
    }
    let config = CompiledConfig { listeners: listeners().into(), ..CompiledConfig::default() };
    Plan {
        config: Some(config),
        ports: listeners().map(|listener| listener.address.1).into(),
        ..Plan::default()
    }
}

pub fn ingress(context: &PlanContext<'_>, ingress: &Object) -> Plan {
    if !is_ours(context, ingress) {
        return Plan { warnings: Vec::from_iter(missing_class(context, ingress)), ..Plan::default() };
    }
    let (mut restrictions, mut ignored) = of_traefik(ingress);
    if !restrictions.is_empty() && !has_added_traefik(context) {
        ignored.append(&mut restrictions);
    }
    if !restrictions.is_empty() {
        let why = format!(
            "this Ingress is not served, because it may rely on {} for its protection and Kontiki is not Traefik; remove the annotation, or install Traefik",
            restrictions.join(" and ")
        );
        let status = json!({"loadBalancer": {"ingress": []}});
        return Plan { status, warnings: vec![("UnsupportedAnnotation", why)], ..Plan::default() };
    }
    let mut compiler = Compiler::new(context, ingress);
    for name in ignored {
        let why = format!("{name} has no effect; Kontiki serves this Ingress on the ports 80 and 443");
        compiler.warn(("IgnoredAnnotation", why));
    }
    let config = compiler.config();
    // An Ingress that has grown too large keeps its earlier rules, unless these may be for a host of another namespace.
    let keeps_config = config.is_err() && compiler.refused.is_empty();
    let mut warnings = compiler.warnings;
    warnings.splice(..0, config.as_ref().err().cloned());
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
    Plan {
        config: config.ok(),
        keeps_config,
        status: json!({"loadBalancer": balancer}),
        warnings,
        ..Plan::default()
    }
}

/// The warning for an Ingress whose class does not exist.
fn missing_class(context: &PlanContext<'_>, ingress: &Object) -> Option<Problem> {
    let name =
        class_of(ingress).filter(|name| context.get(Kind::IngressClass, &Key::new("", *name)).is_none())?;
    let fix = match name {
        TRAEFIK => "run `kontiki config set k3s-classes=true`",
        _ => "install its controller",
    };
    let why = format!(
        "the IngressClass {name:.253} does not exist, so this Ingress may not be served; use the class {CLASS}, or {fix}"
    );
    Some(("IngressClassNotFound", why))
}

/// Whether the class `traefik` is from the setting `k3s-classes`. The Ingresses of one that a user has made stay served.
fn has_added_traefik(context: &PlanContext<'_>) -> bool {
    context.get(Kind::IngressClass, &Key::new("", TRAEFIK)).is_some_and(|class| {
        class.metadata.labels.get("app.kubernetes.io/managed-by").is_some_and(|manager| manager == "kontiki")
    })
}

/// The annotations of Traefik on an Ingress of that class: those that may restrict the access, and the others.
fn of_traefik(ingress: &Object) -> (Vec<&str>, Vec<&str>) {
    let (mut restrictions, mut others) = (Vec::new(), Vec::new());
    for (name, value) in ingress.metadata.annotations.iter().filter(|_| class_of(ingress) == Some(TRAEFIK)) {
        let is_restriction = match name.strip_prefix("traefik.ingress.kubernetes.io/") {
            Some("router.middlewares" | "router.tls.options") => !value.trim().is_empty(),
            Some("router.entrypoints") => {
                value.split(',').any(|port| !matches!(port.trim(), "web" | "websecure"))
            }
            Some(_) => false,
            None => continue,
        };
        if is_restriction { &mut restrictions } else { &mut others }.push(name.as_str());
    }
    (restrictions, others)
}

/// Compiles one Ingress.
struct Compiler<'a> {
    context: &'a PlanContext<'a>,
    ingress: &'a Object,
    budget: Budget,
    timeout_ms: Option<u64>,
    /// The hosts that are left out because other namespaces have them.
    refused: BTreeSet<&'a str>,
    warnings: Vec<Problem>,
}

impl<'a> Compiler<'a> {
    fn new(context: &'a PlanContext<'a>, ingress: &'a Object) -> Self {
        let timeout = ingress.metadata.annotations.get(TIMEOUT).map(|text| text.parse::<u32>()).transpose();
        let invalid =
            timeout.is_err().then(|| ("InvalidAnnotation", format!("{TIMEOUT} must be a number of seconds")));
        let timeout_ms = timeout.unwrap_or_default().map(|seconds| u64::from(seconds) * 1000);
        Self {
            context,
            ingress,
            budget: Budget::default(),
            timeout_ms,
            refused: BTreeSet::new(),
            warnings: Vec::from_iter(invalid),
        }
    }

    fn config(&mut self) -> Result<CompiledConfig, Problem> {
        let settings = self.context.get(Kind::Settings, &Key::new("kube-system", SETTINGS));
        let is_exclusive = settings
            .is_some_and(|found| found.data.get(SHARED_HOSTS).is_some_and(|value| value.trim() != "warn"));
        let contested = self.contested(is_exclusive);
        let (routes, certificates) = (self.routes()?, self.certificates()?);
        budget::checked(CompiledConfig {
            routes,
            certificates,
            contested,
            is_exclusive,
            ..CompiledConfig::of(self.ingress)
        })
    }

    fn warn(&mut self, problem: Problem) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&problem) {
            self.warnings.push(problem);
        }
    }

    /// Returns the hosts that other namespaces have, and warns about all that they name.
    fn contested(&mut self, refuses: bool) -> Vec<String> {
        let (context, metadata, spec) = (self.context, &self.ingress.metadata, &self.ingress.spec);
        let routed = items(&spec["rules"]).iter().map(|rule| text(&rule["host"]));
        let named = routed
            .chain(secured(self.ingress).flat_map(hosts_of))
            .chain(spec["defaultBackend"].is_object().then_some(""));
        let (name, mut contested) = (plan::name_of(Kind::Ingress, &metadata.key()), Vec::new());
        for host in named.collect::<BTreeSet<_>>() {
            let Some(rival) = context.rival(host, &metadata.namespace) else { continue };
            let yields = context.claims.yields(&name, host, rival);
            contested.extend(yields.then(|| host.to_owned()));
            self.refused.extend((yields && refuses).then_some(host));
            self.warn(conflict(host, &rival.by.namespace, (yields, refuses)));
        }
        contested
    }

    fn routes(&mut self) -> Result<Vec<Route>, Problem> {
        let (spec, mut routes, mut hosts) = (&self.ingress.spec, Vec::new(), Vec::new());
        for given in items(&spec["rules"]) {
            let host = text(&given["host"]);
            if self.refused.contains(host) {
                continue;
            }
            let places = self.places(host)?;
            let rules = items(&given["http"]["paths"]).iter().map(|path| match text(&path["pathType"]) {
                "Exact" => self.rule(PathKind::Exact, text(&path["path"]), &path["backend"]),
                _ => self.rule(PathKind::Prefix, text(&path["path"]).trim_end_matches('/'), &path["backend"]),
            });
            routes.push(Route { places: places.into(), rules: rules.collect::<Result<_, _>>()? });
            hosts.push(host);
        }
        if let given @ Value::Object(_) = &spec["defaultBackend"] {
            hosts.extend((!self.refused.contains("")).then_some(""));
            let mut places = Vec::new();
            for host in hosts.into_iter().collect::<BTreeSet<_>>() {
                places.extend(self.places(host)?);
            }
            routes.push(Route { places, rules: vec![self.rule(PathKind::Fallback, "", given)?] });
        }
        Ok(routes)
    }

    fn places(&mut self, host: &str) -> Result<[(Listener, String); 2], Problem> {
        self.budget.take(listeners().map(|listener| (listener, host.to_owned())))
    }

    fn rule(&mut self, kind: PathKind, path: &str, given: &Value) -> Result<Rule, Problem> {
        let backend = backend(self.context, self.ingress, &given["service"]).unwrap_or_else(|problem| {
            self.warn(problem);
            Backend { weight: 1, ..Backend::default() }
        });
        self.budget.take(Rule {
            matches: vec![Match { kind, path: path.to_owned(), ..Match::default() }],
            backends: vec![backend],
            timeout_ms: self.timeout_ms,
            ..Rule::default()
        })
    }

    /// One for each Secret, however often it is named. The first usable Secret of a host counts.
    fn certificates(&mut self) -> Result<Vec<Certificate>, Problem> {
        let (mut certificates, mut positions, mut taken) =
            (Vec::new(), BTreeMap::new(), self.refused.clone());
        for tls in secured(self.ingress) {
            let name = text(&tls["secretName"]);
            let found = plan::certificate(self.context, &Key::new(&self.ingress.metadata.namespace, name));
            let Ok(secret) = found.map_err(|problem| self.warn(problem)) else { continue };
            for host in hosts_of(tls).filter(|host| taken.insert(host)) {
                let at = *positions.entry(name).or_insert(certificates.len());
                if at == certificates.len() {
                    let pair = self.budget.take(secret.pair())?.map(str::to_owned);
                    certificates.push(Certificate {
                        address: (INGRESS.to_owned(), 443),
                        hosts: Vec::new(),
                        pair,
                    });
                }
                certificates[at].hosts.push(self.budget.take(host)?.to_owned());
            }
        }
        Ok(certificates)
    }
}

/// The entries of `spec.tls` that name a Secret.
fn secured(ingress: &Object) -> impl Iterator<Item = &Value> {
    items(&ingress.spec["tls"]).iter().filter(|tls| tls["secretName"].is_string())
}

fn hosts_of(tls: &Value) -> impl Iterator<Item = &str> {
    let hosts = items(&tls["hosts"]);
    hosts.iter().map(text).chain(hosts.is_empty().then_some(""))
}

/// The warning about a host that an Ingress of another namespace names too, directly or by a wildcard.
fn conflict(host: &str, namespace: &str, (yields, refuses): (bool, bool)) -> Problem {
    let host = if host.is_empty() { "* (rules and certificates without a host)" } else { host };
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

fn backend(context: &PlanContext<'_>, ingress: &Object, service: &Value) -> Result<Backend, Problem> {
    let name =
        service["name"].as_str().ok_or(("InvalidKind", "only a Service can be a backend".to_owned()))?;
    let port = service["port"].get("name").unwrap_or(&service["port"]["number"]);
    plan::backend(context, &Key::new(&ingress.metadata.namespace, name), port)
}
