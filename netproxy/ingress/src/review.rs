//! Says before an upgrade or an import which Ingresses Kontiki will serve differently. It plans them as the controller will.

use std::collections::{BTreeMap, BTreeSet};

use controller_runtime::ObjectKey;
use json_tree::{Value, json};
use netproxy::views::{UntypedObject, items, text};

use crate::OfflineIngress;
use crate::control::meaning::{self, AnnotationMeaning, NGINX};
use crate::control::traits::{self, IngressTraits, SHARED_WITH};
use crate::control::{CONTROLLER, IngressPath, admissions, foreign_because, ingress_class};

/// What has served the Ingresses until now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IngressPredecessor {
    /// The controllers of an imported cluster. Each Ingress is reviewed as if it had a class of Kontiki.
    OtherControllers,
    /// Upgrade from 0.5.0.
    Kontiki {
        /// Whether its setting `ingress-annotations` is `apply`.
        applies_annotations: bool,
        /// Whether its setting `ingress-shared-hosts` is not `refuse`.
        shares_hosts: bool,
    },
}

/// The result of [`review`].
#[derive(Debug, Default)]
pub struct IngressReview {
    /// Each Ingress that changes, with a sentence for each change.
    pub changes: Vec<(ObjectKey, String)>,
    /// The values that the annotation [`SHARED_WITH`] needs, so that the namespaces that share a host go on sharing it.
    pub admissions: Vec<(ObjectKey, String)>,
}

/// Reviews the Ingresses among `objects`. These must have their `kind`, and include the IngressClasses, the Secrets and Services
/// of the namespaces with Ingresses, the Services that `auth-url` names, and the ConfigMap with the settings. Others are skipped.
pub fn review(objects: &[Value], predecessor: IngressPredecessor) -> IngressReview {
    let decoded = |kind: &'static str| {
        let of_kind = objects.iter().filter(move |object| object["kind"] == kind);
        of_kind.filter_map(|object| {
            Some((
                object,
                controller_runtime::client::decode::<UntypedObject>(&object.to_string()).ok()?,
            ))
        })
    };

    let classes: Vec<UntypedObject> = decoded("IngressClass").map(|(_, class)| class).collect();
    let is_import = predecessor == IngressPredecessor::OtherControllers;
    let all: Vec<(&Value, UntypedObject)> = decoded("Ingress").collect();

    let served: Vec<&UntypedObject> = all
        .iter()
        .map(|(_, ingress)| ingress)
        .filter(|ingress| is_import || foreign_because(ingress, classes.iter()).is_none())
        .collect();

    let shares_hosts = !matches!(
        predecessor,
        IngressPredecessor::Kontiki {
            shares_hosts: false,
            ..
        }
    );
    let admissions = if shares_hosts {
        admissions(&served)
    } else {
        Vec::new()
    };
    let admitted: BTreeMap<&ObjectKey, &String> =
        admissions.iter().map(|(key, value)| (key, value)).collect();
    let mut cluster = OfflineIngress::default();

    for (object, _) in ["Secret", "Service", "ConfigMap"].into_iter().flat_map(decoded) {
        if object["kind"] != "ConfigMap" || object["metadata"]["namespace"] == "kube-system" {
            cluster.apply(object);
        }
    }

    if is_import {
        served
            .iter()
            .for_each(|ingress| cluster.apply(&class_for(ingress)));
    } else {
        decoded("IngressClass").for_each(|(class, _)| cluster.apply(class));
    }

    for (object, ingress) in &all {
        let mut object = Value::clone(object);

        if let Some(value) = admitted.get(&ingress.metadata.key()) {
            object["metadata"]["annotations"][SHARED_WITH] = value.as_str().into();
        }

        cluster.apply(&object);
    }

    cluster.settle();
    let hosts = HostIndex::new(&served);
    let mut changes = Vec::new();

    for ingress in &served {
        let key = ingress.metadata.key();
        let mut sentences: Vec<String> = closure(&cluster, &key).into_iter().collect();

        if let IngressPredecessor::Kontiki {
            applies_annotations, ..
        } = predecessor
        {
            sentences.extend(own_changes(&cluster, ingress, applies_annotations));
            sentences.extend(hosts.changes(ingress).into_iter().map(str::to_owned));
        }

        if shares_hosts && hosts.loses_requests(ingress) {
            let sentence = "its rules for wildcards or without a host no longer get the requests for hosts of other namespaces";
            sentences.push(sentence.to_owned());
        }

        if let Some(value) = admitted.get(&key) {
            sentences.push(format!("it gets the annotation {SHARED_WITH}={value:.200}, because other namespaces share its host; add that to its manifest"));
        }

        changes.extend(sentences.into_iter().map(|sentence| (key.clone(), sentence)));
    }

    IngressReview { changes, admissions }
}

/// A class of Kontiki with the name that an Ingress asks for.
fn class_for(ingress: &UntypedObject) -> Value {
    let annotated = ingress.metadata.annotations.get("kubernetes.io/ingress.class");

    match ingress.spec["ingressClassName"]
        .as_str()
        .or(annotated.map(String::as_str))
    {
        Some(name) => {
            json!({"kind": "IngressClass", "metadata": {"name": name}, "spec": {"controller": CONTROLLER}})
        }
        None => ingress_class(),
    }
}

/// The controller's reason why rules of an Ingress answer 503.
fn closure(cluster: &OfflineIngress, key: &ObjectKey) -> Option<String> {
    let outcome = cluster.outcomes.get(&format!("Ingress/{key}"))?;
    outcome.closed_because.clone()
}

/// Upgrade from 0.5.0: what changes because of the Ingress's own annotations and paths.
fn own_changes(cluster: &OfflineIngress, ingress: &UntypedObject, applied: bool) -> Vec<String> {
    let annotations = meaning::for_controllers(ingress);
    let own = IngressTraits::of(ingress);
    let mut sentences = Vec::new();

    let of_nginx: Vec<&str> = annotations
        .keys()
        .filter_map(|name| name.strip_prefix(NGINX))
        .collect();

    if !applied && !of_nginx.is_empty() {
        sentences.push(format!(
            "its annotations of ingress-nginx take effect: {:.200}",
            of_nginx.join(", ")
        ));
    }

    let is_https_only = annotations
        .iter()
        .any(|(name, value)| AnnotationMeaning::of(name, value) == AnnotationMeaning::HttpsOnly);

    let outcome = cluster
        .outcomes
        .get(&format!("Ingress/{}", ingress.metadata.key()));
    let mut warnings = outcome.into_iter().flat_map(|outcome| &outcome.warnings);
    let lacks_certificate = warnings.any(|(reason, _)| *reason == "InvalidCertificateRef");

    if outcome.is_some_and(|outcome| outcome.redirects_to_https)
        && (!applied || is_https_only || lacks_certificate)
    {
        sentences.push("requests over HTTP are redirected to HTTPS".to_owned());
    }

    let rules = items(&ingress.spec["rules"]);
    let mut paths = rules.iter().flat_map(traits::paths_of).map(IngressPath::of);

    if !own.restrictions.is_empty() && !own.has_patterns && paths.any(IngressPath::looks_like_pattern) {
        sentences.push("its restrictions also cover what its paths match as regular expressions".to_owned());
    }

    let has_redirect = of_nginx
        .iter()
        .any(|name| matches!(*name, "permanent-redirect" | "temporal-redirect"));
    let has_bare_host = rules.iter().any(|rule| traits::paths_of(rule).is_empty());
    let has_last_rule = has_bare_host || ingress.spec["defaultBackend"].is_object();

    if own.has_client_auth || (has_last_rule && (has_redirect || !own.restrictions.is_empty())) {
        sentences.push(
            "its restrictions or its redirect also cover the requests for its hosts that match no path"
                .to_owned(),
        );
    }

    sentences
}

/// The served Ingresses by their hosts.
struct HostIndex<'a>(BTreeMap<&'a str, Vec<(&'a UntypedObject, IngressTraits)>>);

impl<'a> HostIndex<'a> {
    fn new(ingresses: &[&'a UntypedObject]) -> Self {
        let mut of_host: BTreeMap<_, Vec<_>> = BTreeMap::new();

        for ingress in ingresses {
            for host in traits::hosts(ingress) {
                of_host
                    .entry(host)
                    .or_default()
                    .push((*ingress, IngressTraits::of(ingress)));
            }
        }

        Self(of_host)
    }

    /// Upgrade from 0.5.0: what changes because of the other Ingresses of its hosts.
    fn changes(&self, ingress: &UntypedObject) -> BTreeSet<&'static str> {
        let own = IngressTraits::of(ingress);
        let annotations = meaning::for_controllers(ingress);
        let protocol = annotations.get(format!("{NGINX}backend-protocol").as_str());
        let has_tls_backend = protocol.is_some_and(|protocol| protocol.to_ascii_uppercase().ends_with('S'));
        let mut sentences = BTreeSet::new();

        for host in traits::hosts(ingress) {
            let paths: Vec<IngressPath<'_>> = paths_at(ingress, host).collect();
            let keys: BTreeSet<_> = paths.iter().map(|path| path.key()).collect();
            let needs_patterns =
                !own.restrictions.is_empty() || paths.iter().any(|path| path.looks_like_pattern());
            let has_exact_path = keys.iter().any(|(is_exact, _)| *is_exact);

            for (other, theirs) in &self.0[host] {
                if other.metadata.key() == ingress.metadata.key() {
                    continue;
                }

                let is_stricter = theirs.is_stricter_than(&own);

                if theirs.has_patterns
                    && ((!own.has_patterns && needs_patterns) || (has_exact_path && is_stricter))
                {
                    sentences.insert("its paths are regular expressions, as in ingress-nginx, because another Ingress of its host asks for that");
                }

                if is_stricter && paths_at(other, host).any(|path| keys.contains(&path.key())) {
                    sentences.insert(
                        "another Ingress with restrictions has one of its paths, and takes precedence",
                    );
                }

                if theirs.has_backend_secret && has_tls_backend && !own.has_backend_secret {
                    sentences.insert("the proxy-ssl annotations of another Ingress of its host apply to its backends, as in ingress-nginx");
                }
            }
        }

        sentences
    }

    /// Whether a rule of the Ingress gets requests for a host of another namespace that has no rule for all paths.
    fn loses_requests(&self, ingress: &UntypedObject) -> bool {
        let wide: Vec<&str> = traits::hosts(ingress)
            .into_iter()
            .filter(|host| host.is_empty() || host.starts_with("*."))
            .collect();

        // One with rules for its own hosts has a default backend for these.
        let is_default_of_own_hosts =
            !items(&ingress.spec["rules"]).is_empty() && paths_at(ingress, "").next().is_none();

        let covers = |host: &str| {
            wide.iter().any(|wide| match *wide {
                "" => !host.is_empty() && !is_default_of_own_hosts,
                wildcard => crate::control::wildcard(host).as_deref() == Some(wildcard),
            })
        };

        !wide.is_empty()
            && self
                .0
                .iter()
                .filter(|(host, _)| covers(host))
                .any(|(host, owners)| {
                    let mut paths = owners.iter().flat_map(|(owner, _)| paths_at(owner, host));
                    let is_foreign = owners
                        .iter()
                        .any(|(owner, _)| owner.metadata.namespace != ingress.metadata.namespace);
                    is_foreign && !paths.any(|path| path.key() == (false, ""))
                })
    }
}

fn paths_at<'a>(ingress: &'a UntypedObject, host: &str) -> impl Iterator<Item = IngressPath<'a>> {
    let rules = items(&ingress.spec["rules"]).iter();
    let of_host = rules.filter(move |rule| text(&rule["host"]) == host);
    of_host.flat_map(traits::paths_of).map(IngressPath::of)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An Ingress with one path, and annotations of any controller.
    fn ingress(key: &str, url: &str, annotations: Value) -> Value {
        let (namespace, name) = key.split_once('/').unwrap();
        let (host, path) = url.split_at(url.find('/').unwrap());
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let paths = json!([{"path": path, "pathType": "ImplementationSpecific", "backend": backend}]);

        json!({
            "kind": "Ingress",
            "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
            "spec": {"ingressClassName": "nginx", "rules": [{"host": host, "http": {"paths": paths}}]},
        })
    }

    fn objects() -> Vec<Value> {
        let list = json!({"nginx.ingress.kubernetes.io/whitelist-source-range": "192.0.2.0/24"});

        vec![
            json!({"kind": "IngressClass", "metadata": {"name": "nginx"}, "spec": {"controller": CONTROLLER}}),
            ingress(
                "a/plain",
                "plain.example/",
                json!({"meta.helm.sh/release-name": "shop"}),
            ),
            ingress("a/kong", "kong.example/", json!({"konghq.com/plugins": "keys"})),
            ingress("a/list", "list.example/", list),
            ingress(
                "a/secure",
                "secure.example/",
                json!({"kubernetes.io/ingress.allow-http": "false"}),
            ),
            ingress("a/shop", "shop.example/shop", json!({})),
            ingress("b/api", "shop.example/api", json!({})),
            ingress("c/login", "/login", json!({})),
        ]
    }

    #[track_caller]
    fn check(predecessor: IngressPredecessor, expected: &[(&str, &str)]) {
        let changes = review(&objects(), predecessor).changes;
        assert_eq!(changes.len(), expected.len(), "{changes:#?}");

        for ((key, sentence), (name, part)) in changes.iter().zip(expected) {
            assert!(
                key.to_string() == *name && sentence.contains(part),
                "{key}: {sentence}"
            );
        }
    }

    #[test]
    fn an_upgrade_names_each_ingress_that_changes_and_no_other() {
        check(
            IngressPredecessor::Kontiki {
                applies_annotations: false,
                shares_hosts: true,
            },
            &[
                ("a/kong", "answers 503, because konghq.com/plugins"),
                ("a/list", "take effect: whitelist-source-range"),
                ("a/secure", "redirected to HTTPS"),
                ("a/shop", "share-hosts-with=b,"),
                ("b/api", "share-hosts-with=a,"),
                ("c/login", "no longer get the requests"),
            ],
        );

        check(
            IngressPredecessor::Kontiki {
                applies_annotations: true,
                shares_hosts: false,
            },
            &[("a/kong", "answers 503"), ("a/secure", "redirected to HTTPS")],
        );
    }

    #[test]
    fn an_import_names_what_will_be_closed_and_keeps_shared_hosts() {
        check(
            IngressPredecessor::OtherControllers,
            &[
                ("a/kong", "answers 503"),
                ("a/shop", "share-hosts-with=b,"),
                ("b/api", "share-hosts-with=a,"),
                ("c/login", "no longer get the requests"),
            ],
        );
    }
}
