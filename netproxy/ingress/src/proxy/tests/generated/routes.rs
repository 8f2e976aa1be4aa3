//! Generated HTTPRoutes of one Gateway, and the precedence that the Gateway API gives their rules.

use std::collections::BTreeMap;

use fastrand::Rng;
use json_tree::{Value, json};

use super::super::cluster::{IngressFixture, metadata};
use super::super::gateways::gateway;
use super::{Verdict, World, pick};

const PATHS: [(&str, &str); 8] = [
    ("PathPrefix", "/"),
    ("PathPrefix", "/"),
    ("PathPrefix", "/admin"),
    ("PathPrefix", "/admin/public"),
    ("PathPrefix", "/api"),
    ("Exact", "/admin"),
    ("RegularExpression", "/(admin|metrics)"),
    ("RegularExpression", UNSUPPORTED_PATTERN),
];

const UNSUPPORTED_PATTERN: &str = "/api(?=/).*";
const REQUESTS: [&str; 7] = [
    "/",
    "/admin",
    "/admin/users",
    "/admin/public",
    "/metrics",
    "/api",
    "/api/v1",
];

/// Where a rule asks for something that Kontiki cannot do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Demand {
    ExtensionFilter,
    UnknownFilter,
    FilterOfBackend,
}

#[derive(Debug)]
struct Rule {
    kind: &'static str,
    path: &'static str,
    needs_header: bool,
    demand: Option<Demand>,
}

#[derive(Debug)]
struct Route {
    /// Empty for all hosts.
    host: &'static str,
    rules: Vec<Rule>,
    is_oversized: bool,
}

#[derive(Debug, Default)]
pub struct Routes(BTreeMap<String, Route>);

impl World for Routes {
    async fn start() -> IngressFixture {
        gateway().await
    }

    fn change(&mut self, rng: &mut Rng, cluster: &mut IngressFixture) {
        let name = format!("r{}", rng.u8(..4));

        if rng.u8(..4) == 0 && self.0.remove(&name).is_some() {
            cluster.objects.delete("HTTPRoute", "a", &name);
            return cluster.objects.settle();
        }

        let route = Route {
            host: pick(rng, &["shop.example", "shop.example", "*.example", ""]),
            rules: (0..rng.u8(1..3)).map(|_| Rule::generate(rng)).collect(),
            is_oversized: rng.u8(..30) == 0,
        };

        cluster.apply(&route.object(&name));
        self.0.insert(name, route);
    }

    fn request(&self, rng: &mut Rng) -> (String, Verdict) {
        let path = pick(rng, &REQUESTS);
        let has_header = rng.bool();
        let header = if has_header { "\r\nTeam: blue" } else { "" };
        (
            format!("shop.example{path}{header}"),
            self.verdict(path, has_header),
        )
    }
}

impl Routes {
    fn verdict(&self, path: &str, has_header: bool) -> Verdict {
        let is_broken = |route: &Route| route.is_oversized || route.rules.iter().any(Rule::is_unsupported);

        for host in ["shop.example", "*.example", ""] {
            let routes = self.0.values().filter(|route| route.host == host);

            let matching: Vec<(&Route, &Rule)> = routes
                .flat_map(|route| route.rules.iter().map(move |rule| (route, rule)))
                .filter(|(_, rule)| rule.matches(path) && (has_header || !rule.needs_header))
                .collect();

            if matching.is_empty() {
                continue;
            }

            // The API leaves the precedence of patterns open, so each rule that one order selects must be closed.
            let is_closed = |(route, rule): &(&Route, &Rule)| route.is_oversized || rule.is_unsupported();
            let (patterns, literals): (Vec<(&Route, &Rule)>, Vec<_>) = matching
                .into_iter()
                .partition(|(_, rule)| rule.kind == "RegularExpression");
            let best = literals.iter().map(|(_, rule)| rule.rank()).max();
            let mut first = literals.iter().filter(|(_, rule)| Some(rule.rank()) == best);

            // No author writes a pattern that the rule for all paths would hide.
            let has_only_root = literals.iter().all(|(_, rule)| rule.path == "/");
            let is_literal_closed = (has_only_root && !patterns.is_empty()) || first.any(is_closed);

            return if is_literal_closed && patterns.iter().all(is_closed) {
                Verdict::Checked
            } else if self.0.values().any(is_broken) {
                Verdict::Unspecified
            } else {
                Verdict::Served
            };
        }

        Verdict::Unspecified
    }
}

impl Route {
    fn object(&self, name: &str) -> Value {
        let mut rules: Vec<Value> = self.rules.iter().map(Rule::object).collect();

        if self.is_oversized {
            let header = json!({"name": "padding", "value": "z".repeat(1 << 20)});
            let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [header]}});
            rules.push(
                json!({"matches": [{"path": {"type": "Exact", "value": "/large"}}], "filters": [filter]}),
            );
        }

        let parent = json!({"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "g", "sectionName": "plain"});
        let hostnames: Vec<&str> = [self.host].into_iter().filter(|host| !host.is_empty()).collect();
        let spec = json!({"parentRefs": [parent], "hostnames": hostnames, "rules": rules});
        json!({"kind": "HTTPRoute", "metadata": metadata(&format!("a/{name}")), "spec": spec})
    }
}

impl Rule {
    fn generate(rng: &mut Rng) -> Self {
        let (kind, path) = pick(rng, &PATHS);
        let demands = [
            Demand::ExtensionFilter,
            Demand::UnknownFilter,
            Demand::FilterOfBackend,
        ];

        Self {
            kind,
            path,
            needs_header: rng.u8(..5) == 0,
            demand: (rng.u8(..4) == 0).then(|| pick(rng, &demands)),
        }
    }

    fn is_unsupported(&self) -> bool {
        self.demand.is_some() || self.path == UNSUPPORTED_PATTERN
    }

    fn matches(&self, path: &str) -> bool {
        match (self.kind, self.path) {
            (_, "/(admin|metrics)") => path == "/admin" || path == "/metrics",
            (_, UNSUPPORTED_PATTERN) => path.starts_with("/api/"),
            ("Exact", exact) => path == exact,
            (_, prefix) => prefix == "/" || path == prefix || path.starts_with(&format!("{prefix}/")),
        }
    }

    fn rank(&self) -> (bool, usize, bool) {
        (self.kind == "Exact", self.path.len(), self.needs_header)
    }

    fn object(&self) -> Value {
        let reference = json!({"group": "traefik.io", "kind": "Middleware", "name": "login"});
        let extension = json!([{"type": "ExtensionRef", "extensionRef": reference}]);
        let header = self
            .needs_header
            .then(|| json!([{"type": "Exact", "name": "team", "value": "blue"}]));
        let mut backend = json!({"group": "", "kind": "Service", "name": "web", "port": 80});
        let mut rule =
            json!({"matches": [{"path": {"type": self.kind, "value": self.path}, "headers": header}]});

        match self.demand {
            Some(Demand::ExtensionFilter) => rule["filters"] = extension,
            Some(Demand::UnknownFilter) => rule["filters"] = json!([{"type": "Login", "login": {}}]),
            Some(Demand::FilterOfBackend) => backend["filters"] = extension,
            None => {}
        }

        rule["backendRefs"] = json!([backend]);
        rule
    }
}
