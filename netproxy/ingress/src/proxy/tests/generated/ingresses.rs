//! Generated Ingresses, and what Kubernetes and ingress-nginx make of them. A request is checked if either of them checks it.

use std::collections::BTreeMap;

use fastrand::Rng;
use json_tree::{Value, json};

use super::super::cluster::{IngressFixture, metadata};
use super::{Verdict, World, pick};

const NGINX: &str = "nginx.ingress.kubernetes.io";
const PLAIN_PATHS: [&str; 6] = ["/", "/", "/admin", "/admin/public", "/api", "/ok"];

/// The last two have look-around, which the proxy does not support.
const PATTERNS: [&str; 6] = [
    "/.*",
    "/(admin|metrics)",
    "/admin/.*",
    "/api/v[0-9]+",
    "/(?!ok).*",
    "/apis?(?=/)|/metrics",
];

/// Each request has the path that a backend makes of it.
const REQUESTS: [(&str, &str); 14] = [
    ("/", "/"),
    ("/admin", "/admin"),
    ("/admin/users", "/admin/users"),
    ("/admin/public", "/admin/public"),
    ("/administrator", "/administrator"),
    ("/ADMIN", "/ADMIN"),
    ("/%61dmin", "/admin"),
    ("//admin", "/admin"),
    ("/metrics", "/metrics"),
    ("/api", "/api"),
    ("/api/v1", "/api/v1"),
    ("/ok", "/ok"),
    ("/okay", "/okay"),
    ("/other", "/other"),
];

const FOREIGN: [(&str, &str); 6] = [
    ("haproxy.org/auth-type", "basic-auth"),
    ("konghq.com/plugins", "key-auth"),
    ("alb.ingress.kubernetes.io/inbound-cidrs", "192.0.2.0/24"),
    (
        "traefik.ingress.kubernetes.io/router.middlewares",
        "a-login@kubernetescrd",
    ),
    ("nginx.ingress.kubernetes.io/configuration-snippet", "deny all;"),
    (
        "nginx.ingress.kubernetes.io/whitelist-sourcerange",
        "192.0.2.0/24",
    ),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protection {
    None,
    Password,
    PasswordWithoutSecret,
    Addresses,
    Foreign(&'static str, &'static str),
    HttpsOnly,
    ClientCertificate,
    ServerSnippet,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reading {
    Kubernetes,
    Nginx,
}

#[derive(Debug)]
struct Ingress {
    namespace: &'static str,
    host: &'static str,
    /// Each path with its type.
    paths: Vec<(&'static str, &'static str)>,
    has_default_backend: bool,
    protection: Protection,
    /// The annotation with which it asks for regular expressions.
    patterns: Option<(&'static str, &'static str)>,
    is_oversized: bool,
    has_another_class: bool,
}

/// The namespace `a` has all hosts. `b` names `x.example` too.
#[derive(Debug, Default)]
pub struct Ingresses {
    by_name: BTreeMap<String, Ingress>,
    is_shared: bool,
}

impl World for Ingresses {
    async fn start() -> IngressFixture {
        let mut cluster = IngressFixture::start().await;
        cluster.secret("a/users", &[("auth", "ada:{PLAIN}right")]);
        cluster.secret("b/users", &[("auth", "ada:{PLAIN}right")]);
        cluster.apply(&owner(false));
        cluster
    }

    fn change(&mut self, rng: &mut Rng, cluster: &mut IngressFixture) {
        if rng.u8(..12) == 0 {
            self.is_shared = !self.is_shared;
            return cluster.apply(&owner(self.is_shared));
        }

        let name = format!("i{}", rng.u8(..5));

        if let Some(old) = self.by_name.get(&name) {
            let namespace = old.namespace;

            if rng.u8(..4) == 0 {
                self.by_name.remove(&name);
                cluster.objects.delete("Ingress", namespace, &name);
                return cluster.objects.settle();
            }
        }

        let namespace = if name == "i4" { "b" } else { "a" };
        let ingress = Ingress::generate(rng, namespace);
        cluster.apply(&ingress.object(&name));
        self.by_name.insert(name, ingress);
    }

    fn request(&self, rng: &mut Rng) -> (String, Verdict) {
        let host = pick(
            rng,
            &["x.example", "x.example", "x.example", "y.example", "other.test"],
        );
        let (sent, path) = pick(rng, &REQUESTS);
        let mut levels = vec![host];
        levels.extend(host.ends_with(".example").then_some("*.example"));
        levels.push("");

        let is_checked = |reading| self.is_checked(reading, &levels, path);

        let verdict = if is_checked(Reading::Kubernetes) || is_checked(Reading::Nginx) {
            Verdict::Checked
        } else if sent == path && self.is_plainly_served(&levels, path) {
            Verdict::Served
        } else {
            Verdict::Unspecified
        };

        (format!("{host}{sent}"), verdict)
    }

    fn admits_other_namespace(&self) -> bool {
        self.is_shared
    }
}

impl Ingresses {
    fn served_at(&self, host: &str) -> Vec<&Ingress> {
        let is_served =
            |ingress: &&Ingress| !ingress.has_another_class && (ingress.namespace == "a" || self.is_shared);
        self.by_name
            .values()
            .filter(is_served)
            .filter(|ingress| ingress.host == host)
            .collect()
    }

    /// `levels` has the host, and the wider ones whose rules get what it has no rule for.
    fn is_checked(&self, reading: Reading, levels: &[&str], path: &str) -> bool {
        let mut is_first = true;

        for host in levels {
            let served = self.served_at(host);
            let has_patterns = served.iter().any(|ingress| ingress.patterns.is_some());
            let reading = if has_patterns {
                reading
            } else {
                Reading::Kubernetes
            };
            let best = best_rules(&served, (reading, has_patterns), path);
            let is_guarded = served.iter().any(|ingress| ingress.guards_host());

            if let Some((rank, _, _)) = best.first() {
                let is_https_only =
                    |(_, ingress, _): &RankedRule<'_>| ingress.protection == Protection::HttpsOnly;
                let is_taken =
                    reading == Reading::Kubernetes && self.is_of_another_class(host, &best, (*rank, path));

                return is_guarded
                    || is_taken
                    || best
                        .iter()
                        .any(|(_, ingress, rule)| ingress.checks(rule, has_patterns))
                    || (!has_patterns && best.iter().all(is_https_only));
            }

            let has_last_rule = |ingress: &&Ingress| ingress.has_default_backend || ingress.paths.is_empty();
            let checks_rest = served.iter().copied().filter(has_last_rule).any(Ingress::refuses);

            if is_first && (is_guarded || checks_rest) {
                return true;
            }

            is_first &= served.is_empty();
        }

        false
    }

    /// Whether an Ingress that Kontiki does not serve protects the path with a narrower rule than those that would get it.
    fn is_of_another_class(&self, host: &str, best: &[RankedRule<'_>], (rank, path): (Rank, &str)) -> bool {
        let served = self.served_at(host);
        let is_repeated = |text: &str| {
            served
                .iter()
                .any(|ingress| ingress.paths.iter().any(|(own, _)| *own == text))
        };

        let others = self.by_name.values().filter(|other| {
            let is_neighbour =
                other.host == host && best.iter().all(|(_, own, _)| own.namespace == other.namespace);
            other.has_another_class && other.refuses() && is_neighbour
        });

        best_rules(&others.collect::<Vec<_>>(), (Reading::Kubernetes, false), path)
            .iter()
            .any(|(own, _, text)| *own > rank && !is_repeated(text))
    }

    /// Whether a rule has the path, and nothing is protected or broken at any of the hosts.
    fn is_plainly_served(&self, levels: &[&str], path: &str) -> bool {
        let is_plain = |ingress: &Ingress| {
            let has_pattern = ingress.paths.iter().any(|(text, _)| PATTERNS[4..].contains(text));
            ingress.protection == Protection::None && !ingress.is_oversized && !has_pattern
        };

        let mut near = self
            .by_name
            .values()
            .filter(|ingress| levels.contains(&ingress.host) || ingress.has_default_backend);
        let has_rule =
            |host: &&str| !best_rules(&self.served_at(host), (Reading::Kubernetes, false), path).is_empty();

        near.all(is_plain) && levels.iter().any(has_rule)
    }
}

/// Whether a path is exact, and its length.
type Rank = (bool, usize);
type RankedRule<'a> = (Rank, &'a Ingress, &'static str);

/// The rules that match a path and have the highest rank.
fn best_rules<'a>(
    ingresses: &[&'a Ingress],
    (reading, has_patterns): (Reading, bool),
    path: &str,
) -> Vec<RankedRule<'a>> {
    let mut rules = Vec::new();

    for ingress in ingresses {
        for (text, kind) in &ingress.paths {
            let is_meant_as_pattern = PATTERNS.contains(text) && (has_patterns || ingress.refuses());
            let is_pattern = is_meant_as_pattern || (ingress.patterns.is_some() && *kind != "Exact");
            let is_exact = *kind == "Exact" && (reading == Reading::Kubernetes || *text == "/");

            let matches = if is_exact {
                path == *text
            } else if is_pattern || reading == Reading::Nginx {
                matches_pattern(text, &path.to_lowercase())
            } else {
                *text == "/" || path == *text || path.starts_with(&format!("{text}/"))
            };

            rules.extend(matches.then_some(((is_exact, text.len()), *ingress, *text)));
        }
    }

    let best = rules.iter().map(|(rank, _, _)| *rank).max();
    rules.retain(|(rank, _, _)| Some(*rank) == best);
    rules
}

fn matches_pattern(pattern: &str, path: &str) -> bool {
    match pattern {
        "/.*" => true,
        "/(admin|metrics)" => path.starts_with("/admin") || path.starts_with("/metrics"),
        "/admin/.*" => path.starts_with("/admin/"),
        "/api/v[0-9]+" => path.starts_with("/api/v1"),
        "/(?!ok).*" => !path.starts_with("/ok"),
        "/apis?(?=/)|/metrics" => path.starts_with("/api/") || path.starts_with("/metrics"),
        plain => path.starts_with(plain),
    }
}

/// The Ingress with which `a` has the host first. It has no paths.
fn owner(is_shared: bool) -> Value {
    let mut metadata = metadata("a/owner");
    metadata["annotations"] = json!({"kontiki.local/share-hosts-with": if is_shared { "b" } else { "c" }});
    json!({"kind": "Ingress", "metadata": metadata, "spec": {"rules": [{"host": "x.example"}]}})
}

impl Ingress {
    fn generate(rng: &mut Rng, namespace: &'static str) -> Self {
        let is_owner = namespace == "a";
        let (name, value) = pick(rng, &FOREIGN);

        let protection = match rng.u8(..24) {
            0..3 => Protection::Password,
            3 => Protection::PasswordWithoutSecret,
            4..6 => Protection::Addresses,
            6..8 => Protection::Foreign(name, value),
            8 => Protection::HttpsOnly,
            9 if is_owner => Protection::ClientCertificate,
            10 => Protection::ServerSnippet,
            _ => Protection::None,
        };

        let paths = (0..pick(rng, &[0, 1, 1, 1, 1, 2, 2, 3])).map(|_| match rng.u8(..3) {
            0 => (pick(rng, &PATTERNS), "ImplementationSpecific"),
            _ => (pick(rng, &PLAIN_PATHS), pick(rng, &["Prefix", "Prefix", "Exact"])),
        });

        Self {
            paths: paths.collect(),
            namespace,
            host: if is_owner {
                pick(rng, &["x.example", "x.example", "x.example", "*.example", ""])
            } else {
                "x.example"
            },
            has_default_backend: is_owner && rng.u8(..10) == 0,
            protection,
            patterns: (rng.u8(..4) == 0)
                .then(|| pick(rng, &[("use-regex", "true"), ("rewrite-target", "/inside")])),
            is_oversized: rng.u8(..40) == 0,
            has_another_class: rng.u8(..10) == 0,
        }
    }

    fn refuses(&self) -> bool {
        !matches!(self.protection, Protection::None | Protection::HttpsOnly)
    }

    fn guards_host(&self) -> bool {
        matches!(
            self.protection,
            Protection::ClientCertificate | Protection::ServerSnippet
        )
    }

    /// Whether a request for one of its paths must be checked, or must get an error because the rule cannot be served.
    fn checks(&self, text: &str, host_has_patterns: bool) -> bool {
        self.refuses() || self.is_oversized || (host_has_patterns && PATTERNS[4..].contains(&text))
    }

    fn object(&self, name: &str) -> Value {
        let mut annotations = json!({"meta.helm.sh/release-name": "shop"});
        let mut annotate = |name: &str, value: &str| annotations[name] = value.into();
        annotate(&format!("{NGINX}/proxy-buffer-size"), "16k");

        match self.protection {
            Protection::None => {}
            Protection::Password | Protection::PasswordWithoutSecret => {
                let exists = self.protection == Protection::Password;
                annotate(&format!("{NGINX}/auth-type"), "basic");
                annotate(
                    &format!("{NGINX}/auth-secret"),
                    if exists { "users" } else { "missing" },
                );
            }
            Protection::Addresses => annotate(&format!("{NGINX}/whitelist-source-range"), "192.0.2.0/24"),
            Protection::Foreign(name, value) => annotate(name, value),
            Protection::HttpsOnly => {
                annotate("traefik.ingress.kubernetes.io/router.entrypoints", "websecure")
            }
            Protection::ClientCertificate => annotate(&format!("{NGINX}/auth-tls-secret"), "tls"),
            Protection::ServerSnippet => annotate(&format!("{NGINX}/server-snippet"), "deny all;"),
        }

        if let Some((name, value)) = self.patterns {
            annotate(&format!("{NGINX}/{name}"), value);
        }

        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let path = |text: &str, kind: &str| json!({"path": text, "pathType": kind, "backend": backend});
        let mut paths: Vec<Value> = self.paths.iter().map(|(text, kind)| path(text, kind)).collect();

        if self.is_oversized && !paths.is_empty() {
            paths.push(path(&format!("/{}", "z".repeat(1 << 20)), "Exact"));
        }

        let mut metadata = metadata(&format!("{}/{name}", self.namespace));
        metadata["annotations"] = annotations;

        let spec = json!({
            "ingressClassName": if self.has_another_class { "internal" } else { "kontiki" },
            "rules": [{"host": self.host, "http": {"paths": paths}}],
            "defaultBackend": self.has_default_backend.then_some(backend.clone()),
        });

        json!({"kind": "Ingress", "metadata": metadata, "spec": spec})
    }
}
