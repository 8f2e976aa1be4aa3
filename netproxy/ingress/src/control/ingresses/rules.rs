//! Compiles the paths of an Ingress, with its annotations and those that other Ingresses of its namespace set for the same host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller_runtime::ObjectKey;
use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};
use values::percent;

use super::{IngressCompiler, hosts_of, is_ours, listeners};
use crate::config::{
    ACME_PATH, BackendConfig, Canary, CertificateConfig, ClientAuth, ListenerConfig, PathKind, RouteConfig,
    RouteMatch, RouteRule,
};
use crate::control::annotations::{AnnotationReader, access, traffic};
use crate::control::claims::wildcard;
use crate::control::context::{CachedObject, PlanInputKind};
use crate::control::plan::{self, PlanProblem};

/// The beginning of the names of the Services with which cert-manager answers challenges.
const SOLVER: &str = "cm-acme-http-solver-";
/// The characters that end the literal beginning of a pattern.
const SPECIAL: [char; 11] = ['\\', '.', '+', '*', '?', '(', '|', '[', '{', '^', '$'];

/// What applies to the rules of one host.
#[derive(Default)]
struct HostOptions {
    redirects_to_https: bool,
    is_closed: bool,
    client_auth: Option<Arc<ClientAuth>>,
}

/// What another Ingress contributes. It is read once, however many hosts the two share.
#[derive(Default)]
pub struct SiblingIngresses {
    /// By the name of the Ingress. An error closes the host.
    client_auths: BTreeMap<String, Result<Option<Arc<ClientAuth>>, ()>>,
    read_canaries: BTreeSet<String>,
    /// By host and path. That of a default backend has neither.
    canaries: BTreeMap<(String, String), (Arc<Canary>, Value)>,
}

impl IngressCompiler<'_> {
    pub(super) fn routes(
        &mut self,
        certificates: &[CertificateConfig],
    ) -> Result<Vec<RouteConfig>, PlanProblem> {
        let spec = &self.ingress.spec;
        let mut routes = Vec::new();
        let mut hosts = BTreeMap::new();

        let mut secured: BTreeSet<&str> = certificates
            .iter()
            .flat_map(|found| found.hosts.iter().chain(&found.names))
            .map(String::as_str)
            .collect();

        // These use the certificate of another Ingress.
        secured.extend(
            items(&spec["tls"])
                .iter()
                .filter(|tls| !tls["secretName"].is_string())
                .flat_map(hosts_of),
        );

        for given in items(&spec["rules"]) {
            let host = text(&given["host"]);

            if self.refused.contains(host) {
                continue;
            }

            let options = hosts
                .entry(host)
                .or_insert_with(|| self.host_options(host, &secured));

            let mut route = self.route(host, options)?;

            if let Some(path) = &self.annotations.app_root {
                let matches = vec![RouteMatch {
                    kind: PathKind::Exact,
                    path: "/".to_owned(),
                    ..RouteMatch::default()
                }];

                route.rules.push(self.finished(
                    RouteRule {
                        matches,
                        app_root: Some(path.clone()),
                        ..RouteRule::default()
                    },
                    options,
                )?);
            }

            for path in items(&given["http"]["paths"]) {
                route.rules.push(self.rule(host, path, options)?);
            }

            routes.push(route);
        }

        if spec["defaultBackend"].is_object() {
            if !self.refused.contains("") {
                hosts.entry("").or_insert_with(|| self.host_options("", &secured));
            }

            routes.extend(self.default_routes(&hosts)?);
        }

        Ok(routes)
    }

    /// Hosts with equal options share one route.
    fn default_routes(
        &mut self,
        hosts: &BTreeMap<&str, HostOptions>,
    ) -> Result<Vec<RouteConfig>, PlanProblem> {
        let mut routes = Vec::<RouteConfig>::new();
        let mut positions = BTreeMap::new();

        for (host, options) in hosts {
            let key = (
                options.redirects_to_https,
                options.is_closed,
                options.client_auth.as_ref().map(Arc::as_ptr),
            );

            if let Some(route) = routes.get_mut(*positions.entry(key).or_insert(usize::MAX)) {
                route.places.extend(self.places(host)?);
                continue;
            }

            positions.insert(key, routes.len());

            let rule = RouteRule {
                matches: vec![RouteMatch::default()],
                backends: vec![self.backend(&self.ingress.spec["defaultBackend"])],
                canary: self.canary("", ""),
                ..RouteRule::default()
            };

            routes.push(RouteConfig {
                rules: vec![self.finished(rule, options)?],
                ..self.route(host, options)?
            });
        }

        Ok(routes)
    }

    /// The hosts whose connections go to the backend of `/` without being decrypted.
    pub(super) fn streams(&mut self, contested: &[String]) -> Result<Vec<RouteConfig>, PlanProblem> {
        let mut streams = Vec::new();

        if !self.annotations.is_passthrough {
            return Ok(streams);
        }

        for given in items(&self.ingress.spec["rules"]) {
            let host = text(&given["host"]);

            let root = items(&given["http"]["paths"])
                .iter()
                .find(|path| matches!(text(&path["path"]), "" | "/"));

            let is_own = !host.is_empty()
                && contested
                    .binary_search_by(|other| other.as_str().cmp(host))
                    .is_err();

            let Some(root) = root.filter(|_| is_own && self.host_options(host, &BTreeSet::new()).is_open())
            else {
                self.is_closed = true;
                let why = "needs rules with the path / and a host that has no client certificates and no other namespace";

                self.warn((
                    "InvalidAnnotation",
                    format!("this Ingress answers 503, because ssl-passthrough {why}"),
                ));

                break;
            };

            let backends = vec![BackendConfig {
                tls: None,
                ..self.backend(&root["backend"])
            }];

            let rules = vec![RouteRule {
                matches: vec![RouteMatch::default()],
                backends,
                ..RouteRule::default()
            }];

            let [_, place] = self.places(host)?;

            streams.push(RouteConfig {
                places: vec![place],
                rules: self.budget.take(rules)?,
                client_auth: None,
            });
        }

        Ok(if self.is_closed { Vec::new() } else { streams })
    }

    fn places(&mut self, host: &str) -> Result<[(ListenerConfig, String); 2], PlanProblem> {
        self.budget
            .take(listeners().map(|listener| (listener, host.to_owned())))
    }

    fn route(&mut self, host: &str, options: &HostOptions) -> Result<RouteConfig, PlanProblem> {
        let client_auth = options
            .client_auth
            .clone()
            .map(|auth| self.budget.take(auth))
            .transpose()?;

        Ok(RouteConfig {
            places: self.places(host)?.into(),
            rules: Vec::new(),
            client_auth,
        })
    }

    fn rule(&mut self, host: &str, given: &Value, options: &HostOptions) -> Result<RouteRule, PlanProblem> {
        let path = text(&given["path"]);
        let kind = text(&given["pathType"]);

        let mut wanted = match kind {
            "Exact" => RouteMatch {
                kind: PathKind::Exact,
                path: path.to_owned(),
                ..RouteMatch::default()
            },
            _ => RouteMatch {
                kind: PathKind::Prefix,
                path: path.trim_end_matches('/').to_owned(),
                ..RouteMatch::default()
            },
        };

        // cert-manager can add its path to the Ingress that needs the certificate.
        if path.starts_with(ACME_PATH) && text(&given["backend"]["service"]["name"]).starts_with(SOLVER) {
            let backends = vec![self.resolved(&given["backend"])];

            return self.budget.take(RouteRule {
                matches: vec![wanted],
                backends,
                is_exempt: true,
                ..RouteRule::default()
            });
        }

        let backends = vec![self.backend(&given["backend"])];
        let canary = self.canary(host, path);
        let policy = &self.annotations.policy;

        let mut rule = RouteRule {
            backends,
            canary,
            keeps_path: policy.rewrite.as_deref() == Some(path),
            ..RouteRule::default()
        };

        let restricts = self.is_closed || policy.access.restricts();

        // In nginx such a path is a prefix of the text, so `/admin` also protects `/admin.php`.
        wanted.is_partial = kind == "ImplementationSpecific" && !path.ends_with('/') && restricts;

        if self.annotations.has_patterns && kind != "Exact" && !wanted.path.is_empty() {
            path.split(SPECIAL)
                .next()
                .unwrap_or_default()
                .trim_end_matches('/')
                .clone_into(&mut wanted.path);

            let source = format!("(?is)^(?:{path})");

            match values::patterns::check(&source) {
                Ok(()) => wanted.pattern = Some((source, path.len())),
                Err(error) => {
                    rule.is_closed = true;
                    wanted.is_partial = true;
                    self.warn(("InvalidPath", format!("the path {path:.256} answers 503, because it is not a supported regular expression: {error}")));
                }
            }
        }

        // Escapes have several spellings. The proxy also looks for the path without them.
        let plain = (restricts && path.contains('%')).then(|| RouteMatch {
            path: percent::decode_lossy(&wanted.path).into_owned(),
            pattern: None,
            ..wanted.clone()
        });

        self.finished(
            RouteRule {
                matches: [wanted].into_iter().chain(plain).collect(),
                ..rule
            },
            options,
        )
    }

    fn finished(&mut self, mut rule: RouteRule, options: &HostOptions) -> Result<RouteRule, PlanProblem> {
        rule.timeout_ms = self.timeout_ms;
        rule.redirects_to_https = options.redirects_to_https;
        rule.is_closed |= self.is_closed || options.is_closed;
        let policy = &self.annotations.policy;
        let is_moved = policy.redirect.is_some() || (policy.rewrite.is_some() && !rule.keeps_path);

        if rule.needs_this_version() || policy.access.restricts() || options.client_auth.is_some() || is_moved
        {
            rule.withhold();
        }

        self.budget.take(rule)
    }

    fn backend(&mut self, given: &Value) -> BackendConfig {
        let found = self.resolved(given);
        let tls = self.annotations.backend_tls.clone().map(Box::new).or(found.tls);

        BackendConfig {
            is_http2: found.is_http2 || self.annotations.is_grpc,
            tls,
            ..found
        }
    }

    fn resolved(&mut self, given: &Value) -> BackendConfig {
        let service = &given["service"];
        let port = service["port"].get("name").unwrap_or(&service["port"]["number"]);

        let found = match service["name"].as_str() {
            Some(name) => plan::backend(
                self.context,
                &ObjectKey::new(&self.ingress.metadata.namespace, name),
                port,
            ),
            None => Err(("InvalidKind", "only a Service can be a backend".to_owned())),
        };

        found.unwrap_or_else(|problem| {
            self.warn(problem);

            BackendConfig {
                weight: 1,
                ..BackendConfig::default()
            }
        })
    }

    fn canary(&mut self, host: &str, path: &str) -> Option<Box<Canary>> {
        let (canary, given) = self
            .siblings
            .canaries
            .get(&(host.to_owned(), path.to_owned()))?
            .clone();

        Some(Box::new(Canary {
            backend: self.backend(&given),
            ..Canary::clone(&canary)
        }))
    }

    fn host_options(&mut self, host: &str, secured: &BTreeSet<&str>) -> HostOptions {
        if !self.applies_annotations {
            return HostOptions::default();
        }

        for other in self.others("canary", host) {
            self.read_canary(&other);
        }

        let client_auth = match self.annotations.client_auth.clone() {
            Some(own) => Ok(Some(own)),
            None => self
                .others("auth-tls-secret", host)
                .iter()
                .find_map(|other| self.client_auth_of(other).transpose())
                .transpose(),
        };

        let has_tls = self.annotations.is_passthrough
            || [host, "", &wildcard(host).unwrap_or_default()]
                .iter()
                .any(|name| secured.contains(name));

        HostOptions {
            redirects_to_https: self.annotations.forces_https
                || (self.annotations.policy.prefers_https && has_tls),
            is_closed: client_auth.is_err(),
            client_auth: client_auth.unwrap_or_default(),
        }
    }

    /// The other Ingresses of this namespace that have an annotation and a host, the oldest first.
    fn others(&self, annotation: &str, host: &str) -> Vec<Arc<CachedObject>> {
        let own = &self.ingress.metadata;

        let mut others = self.context.group(
            PlanInputKind::Ingress,
            &format!("{annotation}={}/{host}", own.namespace),
        );

        others.retain(|other| other.metadata.name != own.name && is_ours(self.context, other));
        others.sort_by_cached_key(|other| other.age());
        others
    }

    fn client_auth_of(&mut self, other: &UntypedObject) -> Result<Option<Arc<ClientAuth>>, ()> {
        let name = &other.metadata.name;

        let found = self.siblings.client_auths.entry(name.clone()).or_insert_with(|| {
            let mut reader = AnnotationReader::of(other);
            let auth = access::client_auth(self.context, &mut reader);

            if reader.lacks_protection {
                Err(())
            } else {
                Ok(auth.map(Arc::new))
            }
        });

        found.clone().inspect_err(|()| {
            let why = format!("a host answers 503, because the Ingress {name} has invalid annotations for its client certificates");
            self.warn(("InvalidAnnotation", why));
        })
    }

    /// A canary gets its requests through the rules of this Ingress, which must therefore protect it as it asks.
    fn read_canary(&mut self, other: &UntypedObject) {
        let name = &other.metadata.name;

        if !self.siblings.read_canaries.insert(name.clone()) {
            return;
        }

        let mut reader = AnnotationReader::of(other);

        let Some(canary) = traffic::canary(&mut reader).map(Arc::new) else {
            return;
        };

        let own: BTreeSet<_> = AnnotationReader::of(self.ingress).protections().collect();

        if let Some((missing, _)) = reader.protections().find(|protection| !own.contains(protection)) {
            let why = format!(
                "the canary {name} gets no requests, because this Ingress lacks its value of {missing}"
            );

            return self.warn(("InvalidAnnotation", why));
        }

        let paths = items(&other.spec["rules"]).iter().flat_map(|rule| {
            items(&rule["http"]["paths"])
                .iter()
                .map(|path| (text(&rule["host"]), text(&path["path"]), &path["backend"]))
        });

        for (host, path, backend) in paths
            .chain([("", "", &other.spec["defaultBackend"])])
            .filter(|found| found.2.is_object())
        {
            self.siblings
                .canaries
                .entry((host.to_owned(), path.to_owned()))
                .or_insert_with(|| (canary.clone(), backend.clone()));
        }
    }
}

impl HostOptions {
    fn is_open(&self) -> bool {
        !self.is_closed && self.client_auth.is_none()
    }
}
