//! Compiles the rules of an Ingress, with its annotations and what the other Ingresses of each host impose.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::ObjectKey;
use json_tree::Value;
use netproxy::views::{items, text};

use super::IngressCompiler;
use super::entrance::places_of;
use super::neighbours::{CLOSED_BY_NEIGHBOUR, HostOptions};
use super::paths::{IngressPath, PathContext};
use crate::config::{
    ACME_PATH, BackendConfig, Canary, ListenerConfig, PathKind, RouteConfig, RouteMatch, RouteRule,
};
use crate::control::annotations::UNSUPPORTED;
use crate::control::claims::wildcard;
use crate::control::plan::{self, PlanProblem};
use crate::control::traits;

/// The beginning of the names of the Services with which cert-manager answers challenges.
const SOLVER: &str = "cm-acme-http-solver-";

impl IngressCompiler<'_> {
    pub(super) fn routes(&mut self) -> Result<Vec<RouteConfig>, PlanProblem> {
        let spec = &self.ingress.spec;
        let mut routes = Vec::new();
        let mut hosts = BTreeMap::new();

        for given in items(&spec["rules"]) {
            let host = text(&given["host"]);

            if self.refused.contains(host) {
                continue;
            }

            let is_first = !hosts.contains_key(host);
            let options = hosts.entry(host).or_insert_with(|| self.host_options(host));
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

            for path in traits::paths_of(given) {
                route.rules.push(self.rule(host, path, options)?);
            }

            if self.needs_last_rule(given) {
                let rule = RouteRule {
                    matches: vec![RouteMatch::default()],
                    ..RouteRule::default()
                };

                route.rules.push(self.finished(rule, options)?);
            }

            if is_first {
                for path in &options.unserved_paths {
                    let matches = IngressPath::of(path).closed_matches(true);
                    route.rules.push(self.budget.take(RouteRule::closed(matches))?);
                }
            }

            routes.push(route);
        }

        if spec["defaultBackend"].is_object() {
            if !self.refused.contains("") {
                hosts.entry("").or_insert_with(|| self.host_options(""));
            }

            routes.extend(self.default_routes(&hosts)?);
        }

        routes.extend(self.alias_route(&hosts)?);
        Ok(routes)
    }

    /// Whether the requests for a host that match no path are meant to be restricted or redirected too. A wider rule must not get
    /// them then.
    fn needs_last_rule(&self, given: &Value) -> bool {
        let own = self.ingress.traits();
        let policy = &self.annotations.policy;
        let has_effect = self.is_closed || policy.access.restricts() || policy.redirect.is_some();
        let guards_host = own.has_client_auth || own.host_guard.is_some();

        !self.ingress.spec["defaultBackend"].is_object()
            && (guards_host || (has_effect && traits::paths_of(given).is_empty()))
    }

    /// In ingress-nginx, an alias has the rules of all Ingresses of its host. A wider rule would serve it without them.
    fn alias_route(
        &mut self,
        hosts: &BTreeMap<&str, HostOptions>,
    ) -> Result<Option<RouteConfig>, PlanProblem> {
        let mut route = RouteConfig::default();

        for alias in traits::aliases(self.ingress) {
            if !hosts.contains_key(alias) && !self.refused.contains(alias) {
                route.places.extend(self.places(alias)?);
            }
        }

        if route.places.is_empty() {
            return Ok(None);
        }

        let why = "the hosts in server-alias answer 503, because aliases are not supported; give each of them its own rules";
        self.warn_of_closure((UNSUPPORTED, why.to_owned()));
        route.rules.push(RouteRule::closed(vec![RouteMatch::default()]));
        Ok(Some(route))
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
                options.backend_tls.as_ref().map(Arc::as_ptr),
            );

            if let Some(route) = routes.get_mut(*positions.entry(key).or_insert(usize::MAX)) {
                route.places.extend(self.places(host)?);
                continue;
            }

            positions.insert(key, routes.len());

            let rule = RouteRule {
                matches: vec![RouteMatch::default()],
                backends: vec![self.backend(&self.ingress.spec["defaultBackend"], options)],
                canary: self.canary("", "", options),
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
    pub(super) fn streams(&mut self) -> Result<Vec<RouteConfig>, PlanProblem> {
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
                && self
                    .contested
                    .binary_search_by(|other| other.as_str().cmp(host))
                    .is_err();

            let can_pass = root.is_some() && is_own && self.host_options(host).is_open();
            let root = if can_pass { root } else { None };

            let Some(root) = root else {
                self.is_closed = true;
                let why = "needs rules with the path / and a host that belongs to this namespace and that no other Ingress protects";

                self.warn_of_closure((
                    "InvalidAnnotation",
                    format!("this Ingress answers 503, because ssl-passthrough {why}"),
                ));

                break;
            };

            let backends = vec![BackendConfig {
                tls: None,
                ..self.resolved(&root["backend"])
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
        self.budget.take(places_of(host))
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
        let wanted = IngressPath::of(given);
        let path = wanted.path;

        // cert-manager can add its path to the Ingress that needs the certificate.
        if path.starts_with(ACME_PATH) && text(&given["backend"]["service"]["name"]).starts_with(SOLVER) {
            let backends = vec![self.resolved(&given["backend"])];

            return self.budget.take(RouteRule {
                matches: vec![wanted.literal()],
                backends,
                is_exempt: true,
                ..RouteRule::default()
            });
        }

        let mut rule = RouteRule {
            backends: vec![self.backend(&given["backend"], options)],
            canary: self.canary(host, path, options),
            keeps_path: self.annotations.policy.rewrite.as_deref() == Some(path),
            is_closed: self.is_closed || options.is_closed,
            ..RouteRule::default()
        };

        let (is_exact, key) = wanted.key();

        // Only one of two rules with the same path applies.
        if !rule.is_closed && options.stricter_paths.contains(&(is_exact, key.to_owned())) {
            let why = format!(
                "the path {path:.256} is closed, because another Ingress of its host has it with other restrictions; remove one of them"
            );
            self.warn_of_closure((CLOSED_BY_NEIGHBOUR, why));
            rule.is_closed = true;
        }

        let access = &self.annotations.policy.access;

        let context = PathContext {
            has_patterns: self.ingress.traits().has_patterns,
            host_has_patterns: options.has_patterns,
            restricts: access.restricts(),
            refuses: access.refuses(),
            has_stricter_neighbour: options.has_stricter_neighbour,
        };

        if !rule.is_closed {
            match wanted.matches(context) {
                Ok(matches) => rule.matches = matches,
                Err(error) => {
                    let why = format!(
                        "the path {path:.256} answers 503, because it is not a supported regular expression: {error}"
                    );
                    self.warn_of_closure(("InvalidPath", why));
                    rule.is_closed = true;
                }
            }
        }

        if rule.is_closed {
            rule.matches = wanted.closed_matches(options.has_patterns);
        }

        self.finished(rule, options)
    }

    fn finished(&mut self, mut rule: RouteRule, options: &HostOptions) -> Result<RouteRule, PlanProblem> {
        rule.timeout_ms = self.timeout_ms;
        rule.redirects_to_https = options.redirects_to_https;
        rule.is_closed |= self.is_closed || options.is_closed;

        self.budget.take(rule)
    }

    fn backend(&mut self, given: &Value, options: &HostOptions) -> BackendConfig {
        let found = self.resolved(given);
        let annotated = options
            .backend_tls
            .as_deref()
            .or(self.annotations.backend_tls.as_ref());
        let tls = annotated.cloned().map(Box::new).or(found.tls);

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

    fn canary(&mut self, host: &str, path: &str, options: &HostOptions) -> Option<Box<Canary>> {
        let (canary, given) = self
            .neighbours
            .canaries
            .get(&(host.to_owned(), path.to_owned()))?
            .clone();

        Some(Box::new(Canary {
            backend: self.backend(&given, options),
            ..Canary::clone(&canary)
        }))
    }

    /// A host that is listed under `tls` is redirected even while its Secret is unusable, as in ingress-nginx.
    pub(super) fn redirects_to_https(&self, host: &str) -> bool {
        let wildcard = wildcard(host).unwrap_or_default();
        let names = [host, "", &wildcard];
        let has_tls = names.iter().any(|name| self.tls_hosts.contains(*name));

        self.annotations.forces_https
            || (self.annotations.policy.prefers_https && (has_tls || self.annotations.is_passthrough))
    }
}
