//! Plans Ingresses, and the entrance that they share.

use netproxy::views::{Object, items, text};
use runtime::Key;
use serde_json::{Value, json};

use super::plan::{self, CONTROLLER, Plan, Problem};
use super::world::{Kind, World};
use crate::part::{Backend, Certificate, INGRESS, Listener, Match, Part, PathKind, Route, Rule};

/// The annotation with the seconds that a backend may take to begin its response.
const TIMEOUT: &str = "kontiki.local/timeout-seconds";

fn listeners() -> [Listener; 2] {
    [(80, false), (443, true)].map(|(port, is_tls)| Listener {
        door: (INGRESS.to_owned(), port),
        host: String::new(),
        is_tls,
    })
}

/// An Ingress without a class is ours while the cluster has no other controller.
fn is_ours(world: &World<'_>, ingress: &Object) -> bool {
    let annotated = ingress.metadata.annotations.get("kubernetes.io/ingress.class").map(String::as_str);
    match ingress.spec["ingressClassName"].as_str().or(annotated) {
        Some(name) => world
            .get(Kind::IngressClass, &Key::new("", name))
            .is_some_and(|class| class.spec["controller"] == CONTROLLER),
        None => world.all(Kind::IngressClass).iter().all(|class| class.spec["controller"] == CONTROLLER),
    }
}

/// The ports 80 and 443 are taken only while an Ingress needs them.
pub fn entrance(world: &World<'_>) -> Plan {
    if !world.all(Kind::Ingress).iter().any(|ingress| is_ours(world, ingress)) {
        return Plan::default();
    }
    let part = Part { listeners: listeners().into(), ..Part::default() };
    Plan { part: Some(part), ports: listeners().map(|listener| listener.door.1).into(), ..Plan::default() }
}

pub fn ingress(world: &World<'_>, ingress: &Object) -> Plan {
    if !is_ours(world, ingress) {
        return Plan::default();
    }
    let (mut part, mut warnings) = (Part::of(ingress), Vec::new());
    part.routes = routes(world, ingress, &mut warnings);
    for tls in items(&ingress.spec["tls"]).iter().filter(|tls| tls["secretName"].is_string()) {
        let mut hosts: Vec<String> = items(&tls["hosts"]).iter().map(|host| text(host).to_owned()).collect();
        hosts.extend(hosts.is_empty().then(String::new));
        match plan::certificate(world, &Key::new(&ingress.metadata.namespace, text(&tls["secretName"]))) {
            Ok(pair) => part.certificates.push(Certificate { door: (INGRESS.to_owned(), 443), hosts, pair }),
            Err(problem) => warnings.push(problem),
        }
    }
    let balancer = match plan::addresses(world, INGRESS) {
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
    Plan { part: Some(part), status: json!({"loadBalancer": balancer}), warnings, ..Plan::default() }
}

fn routes(world: &World<'_>, ingress: &Object, warnings: &mut Vec<Problem>) -> Vec<Route> {
    let timeout = ingress.metadata.annotations.get(TIMEOUT).map(|text| text.parse::<u32>()).transpose();
    warnings.extend(
        timeout.is_err().then(|| ("InvalidAnnotation", format!("{TIMEOUT} must be a number of seconds"))),
    );
    let timeout_ms = timeout.unwrap_or_default().map(|seconds| u64::from(seconds) * 1000);
    let mut rule = |kind, path: &str, given: &Value| {
        let backend = backend(world, ingress, &given["service"]).unwrap_or_else(|problem| {
            warnings.push(problem);
            Backend { weight: 1, ..Backend::default() }
        });
        Rule {
            matches: vec![Match { kind, path: path.to_owned(), ..Match::default() }],
            backends: vec![backend],
            timeout_ms,
            ..Rule::default()
        }
    };
    let places = |host: &str| listeners().map(|listener| (listener, host.to_owned())).to_vec();
    let mut routes = Vec::new();
    for given in items(&ingress.spec["rules"]) {
        let rules = items(&given["http"]["paths"]).iter().map(|path| match text(&path["pathType"]) {
            "Exact" => rule(PathKind::Exact, text(&path["path"]), &path["backend"]),
            _ => rule(PathKind::Prefix, text(&path["path"]).trim_end_matches('/'), &path["backend"]),
        });
        routes.push(Route { places: places(text(&given["host"])), rules: rules.collect() });
    }
    if let given @ Value::Object(_) = &ingress.spec["defaultBackend"] {
        let places = routes.iter().flat_map(|route| route.places.clone()).chain(places("")).collect();
        routes.push(Route { places, rules: vec![rule(PathKind::Fallback, "", given)] });
    }
    routes
}

fn backend(world: &World<'_>, ingress: &Object, service: &Value) -> Result<Backend, Problem> {
    let name =
        service["name"].as_str().ok_or(("InvalidKind", "only a Service can be a backend".to_owned()))?;
    let port = service["port"].get("name").unwrap_or(&service["port"]["number"]);
    plan::backend(world, &Key::new(&ingress.metadata.namespace, name), port)
}
