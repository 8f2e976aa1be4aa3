//! What the other Ingresses of a host impose on the rules of one Ingress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};

use super::IngressCompiler;
use super::class::is_ours;
use super::ownership::{self, HostStanding};
use super::paths::IngressPath;
use crate::config::{BackendTls, Canary, ClientAuth};
use crate::control::annotations::{AnnotationReader, access, traffic};
use crate::control::context::{CachedObject, PlanInputKind};
use crate::control::meaning::IGNORED;
use crate::control::traits;

/// The reason of the event about rules that answer 503 because of another Ingress.
pub const CLOSED_BY_NEIGHBOUR: &str = "ProtectedByAnotherIngress";

/// What applies to the rules of one host.
#[derive(Default)]
pub struct HostOptions {
    pub redirects_to_https: bool,
    pub is_closed: bool,
    pub has_patterns: bool,
    pub client_auth: Option<Arc<ClientAuth>>,
    /// It replaces the settings of an Ingress that has no Secret for its backends.
    pub backend_tls: Option<Arc<BackendTls>>,
    /// Whether a served Ingress has a restriction that this one lacks.
    pub has_stricter_neighbour: bool,
    /// The keys of the paths of those Ingresses, if this one has restrictions too.
    pub stricter_paths: BTreeSet<(bool, String)>,
    /// The paths that Ingresses of this namespace protect although Kontiki does not serve them.
    pub unserved_paths: Vec<Value>,
}

/// What other Ingresses contribute. Each is read once, however many hosts it shares with this one.
#[derive(Default)]
pub struct NeighbourAnnotations {
    /// By the key of the Ingress.
    client_auths: BTreeMap<String, Result<Option<Arc<ClientAuth>>, InvalidAnnotations>>,
    backend_tls: BTreeMap<String, Result<Arc<BackendTls>, InvalidAnnotations>>,
    read_canaries: BTreeSet<String>,
    /// By host and path. That of a default backend has neither.
    pub canaries: BTreeMap<(String, String), (Arc<Canary>, Value)>,
}

#[derive(Clone, Copy)]
struct InvalidAnnotations;

impl HostOptions {
    /// Whether its connections can be passed on without looking at a request or a certificate.
    pub fn is_open(&self) -> bool {
        !self.is_closed
            && self.client_auth.is_none()
            && !self.has_stricter_neighbour
            && self.unserved_paths.is_empty()
    }
}

impl IngressCompiler<'_> {
    pub(super) fn host_options(&mut self, host: &str) -> HostOptions {
        let (served, unserved) = self.neighbours(host);
        let namespace = &self.ingress.metadata.namespace;
        let (canaries, others): (Vec<_>, Vec<_>) = served.iter().partition(|other| other.traits().has_canary);

        for canary in canaries
            .iter()
            .filter(|canary| canary.metadata.namespace == *namespace)
        {
            self.read_canary(canary);
        }

        let guard = others
            .iter()
            .find_map(|other| Some((other, other.traits().host_guard.as_ref()?)));

        if let Some((other, name)) = guard {
            let why = format!(
                "the host {} answers 503, because {name} of the Ingress {} is not supported and may protect all its paths. To serve them without it, list the annotation in {IGNORED} of that Ingress",
                ownership::shown(host),
                other.metadata.key()
            );

            self.warn_of_closure((CLOSED_BY_NEIGHBOUR, why));
        }

        let client_auth = self.client_auth(&served);
        let backend_tls = self.backend_tls(&served);
        let own = self.ingress.traits();
        let stricter: Vec<_> = others
            .iter()
            .filter(|other| other.traits().is_stricter_than(own))
            .collect();
        let has_patterns = own.has_patterns || others.iter().any(|other| other.traits().has_patterns);
        let mut stricter_paths = BTreeSet::new();

        if !own.restrictions.is_empty() {
            let keys = stricter.iter().flat_map(|other| path_keys(other, host));
            stricter_paths.extend(keys.map(|(is_exact, path)| (is_exact, path.to_owned())));
        }

        HostOptions {
            redirects_to_https: self.redirects_to_https(host),
            is_closed: guard.is_some() || client_auth.is_err() || backend_tls.is_err(),
            has_patterns,
            client_auth: client_auth.unwrap_or_default(),
            backend_tls: backend_tls.unwrap_or_default(),
            has_stricter_neighbour: !stricter.is_empty(),
            stricter_paths,
            unserved_paths: self.unserved_paths((host, has_patterns), &served, &unserved),
        }
    }

    /// The other Ingresses that affect a host, the oldest first: those that are served there, and those of this namespace
    /// that have another class. A namespace that is refused affects nothing.
    fn neighbours(&self, host: &str) -> (Vec<Arc<CachedObject>>, Vec<Arc<CachedObject>>) {
        let own = &self.ingress.metadata;
        let mut served = Vec::new();
        let mut unserved = Vec::new();

        for other in self
            .context
            .group(PlanInputKind::Ingress, &traits::host_group(host))
        {
            let is_of_namespace = other.metadata.namespace == own.namespace;

            if is_of_namespace && other.metadata.name == own.name {
                continue;
            }

            if !is_ours(self.context, &other) {
                unserved.extend(is_of_namespace.then_some(other));
            } else if is_of_namespace || self.is_served_at(&other, host) {
                served.push(other);
            }
        }

        served.sort_by_cached_key(|other| other.age());
        (served, unserved)
    }

    /// An Ingress of another namespace that was not planned yet has no claim, so only the claims of others count for it.
    fn is_served_at(&self, other: &UntypedObject, host: &str) -> bool {
        let namespaces = (&*self.ingress.metadata.namespace, &*other.metadata.namespace);

        match ownership::standing(self.context, self.ingress, host) {
            HostStanding::Owner { .. } => ownership::admits(self.context, namespaces, host),
            _ => !matches!(
                ownership::standing(self.context, other, host),
                HostStanding::Refused { .. }
            ),
        }
    }

    /// The paths of `unserved` whose requests this Ingress could get. A path that a served Ingress has too is left out: the
    /// same site can have a public class with a password and an internal one without.
    fn unserved_paths(
        &mut self,
        (host, has_patterns): (&str, bool),
        served: &[Arc<CachedObject>],
        unserved: &[Arc<CachedObject>],
    ) -> Vec<Value> {
        let mut found = Vec::new();

        if unserved.is_empty() {
            return found;
        }

        let own: BTreeSet<_> = path_keys(self.ingress, host).collect();
        let others: BTreeSet<_> = served.iter().flat_map(|other| path_keys(other, host)).collect();
        let takes_any_path = has_patterns || self.ingress.spec["defaultBackend"].is_object();

        let is_taken = |given: &&Value| {
            let given = IngressPath::of(given);
            let (_, path) = given.key();
            let mut starts = (0..=path.len()).filter_map(|end| path.get(..end));

            !own.contains(&given.key())
                && !others.contains(&given.key())
                && (takes_any_path
                    || given.looks_like_pattern()
                    || starts.any(|start| own.contains(&(false, start))))
        };

        for other in unserved
            .iter()
            .filter(|other| other.traits().is_stricter_than(self.ingress.traits()))
        {
            let before = found.len();
            found.extend(paths_at(other, host).filter(is_taken).cloned());

            if found.len() > before {
                let why = format!(
                    "the paths of the Ingress {} answer 503, because it protects them and Kontiki does not serve its class; give both Ingresses the same class",
                    other.metadata.name
                );

                self.warn_of_closure((CLOSED_BY_NEIGHBOUR, why));
            }
        }

        found
    }

    fn client_auth(
        &mut self,
        served: &[Arc<CachedObject>],
    ) -> Result<Option<Arc<ClientAuth>>, InvalidAnnotations> {
        if self.annotations.client_auth.is_some() {
            return Ok(self.annotations.client_auth.clone());
        }

        for other in served.iter().filter(|other| other.traits().has_client_auth) {
            let key = other.metadata.key().to_string();

            let found = self.neighbours.client_auths.entry(key).or_insert_with(|| {
                let mut reader = AnnotationReader::of(other);
                let auth = access::client_auth(self.context, &mut reader);
                checked(&reader, auth.map(Arc::new))
            });

            let auth = found
                .clone()
                .inspect_err(|_| self.warn_of_invalid(other, "its client certificates"))?;

            if auth.is_some() {
                return Ok(auth);
            }
        }

        Ok(None)
    }

    /// The Secret can have a key, so only the Ingresses of its namespace get it.
    fn backend_tls(
        &mut self,
        served: &[Arc<CachedObject>],
    ) -> Result<Option<Arc<BackendTls>>, InvalidAnnotations> {
        if self.annotations.backend_tls.is_none() || self.ingress.traits().has_backend_secret {
            return Ok(None);
        }

        let namespace = &self.ingress.metadata.namespace;
        let mut of_namespace = served
            .iter()
            .filter(|other| other.metadata.namespace == *namespace);

        let Some(other) = of_namespace.find(|other| other.traits().has_backend_secret) else {
            return Ok(None);
        };

        let key = other.metadata.key().to_string();

        let found = self.neighbours.backend_tls.entry(key).or_insert_with(|| {
            let mut reader = AnnotationReader::of(other);
            let tls = access::backend_tls(self.context, &mut reader);
            checked(&reader, Arc::new(tls))
        });

        found
            .clone()
            .map(Some)
            .inspect_err(|_| self.warn_of_invalid(other, "the connections to backends"))
    }

    fn warn_of_invalid(&mut self, other: &UntypedObject, subject: &str) {
        let key = other.metadata.key();
        let why =
            format!("a host answers 503, because the Ingress {key} has invalid annotations for {subject}");
        self.warn_of_closure(("InvalidAnnotation", why));
    }

    /// A canary gets its requests through the rules of this Ingress, which must therefore protect it as it asks.
    fn read_canary(&mut self, other: &UntypedObject) {
        let name = &other.metadata.name;

        if !self.neighbours.read_canaries.insert(name.clone()) {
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
            traits::paths_of(rule)
                .iter()
                .map(|path| (text(&rule["host"]), text(&path["path"]), &path["backend"]))
        });

        for (host, path, backend) in paths
            .chain([("", "", &other.spec["defaultBackend"])])
            .filter(|found| found.2.is_object())
        {
            self.neighbours
                .canaries
                .entry((host.to_owned(), path.to_owned()))
                .or_insert_with(|| (canary.clone(), backend.clone()));
        }
    }
}

/// The keys of the paths that an Ingress has for a host.
pub fn path_keys<'a>(ingress: &'a UntypedObject, host: &str) -> impl Iterator<Item = (bool, &'a str)> {
    paths_at(ingress, host).map(|given| IngressPath::of(given).key())
}

fn paths_at<'a>(ingress: &'a UntypedObject, host: &str) -> impl Iterator<Item = &'a Value> {
    let rules = items(&ingress.spec["rules"]).iter();
    rules
        .filter(move |rule| text(&rule["host"]) == host)
        .flat_map(traits::paths_of)
}

fn checked<T>(reader: &AnnotationReader<'_>, value: T) -> Result<T, InvalidAnnotations> {
    if reader.lacks_protection {
        Err(InvalidAnnotations)
    } else {
        Ok(value)
    }
}
