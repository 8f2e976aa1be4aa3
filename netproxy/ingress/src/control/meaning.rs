//! What the annotations on an Ingress ask of an ingress controller, as far as their names and values tell.
//!
//! No list of the annotations of all controllers can be complete, so the doubt counts against the request: an annotation of a
//! controller restricts the access unless its name says that it only tunes.

use std::collections::BTreeMap;

use netproxy::views::UntypedObject;

use crate::config::SourceRanges;

/// The prefix of the annotations of ingress-nginx.
pub const NGINX: &str = "nginx.ingress.kubernetes.io/";
/// The annotation with the names of the annotations that an Ingress can do without.
pub const IGNORED: &str = "kontiki.local/ignore-annotations";

/// Parts of the prefixes of ingress controllers and of the load balancers of clouds.
const CONTROLLERS: &[&str] = &[
    "ako.vmware.com",
    "apisix",
    "bunkerweb",
    "caddy",
    "citrix",
    "contour",
    "envoy",
    "f5.com",
    "getambassador.io",
    "gravitee.io",
    "haproxy",
    "higress",
    "ingress",
    "konghq.com",
    "netscaler",
    "networking.gke.io",
    "nginx",
    "ngrok",
    "pomerium",
    "solo.io",
    "tailscale.com",
    "traefik",
    "tyk.io",
];

/// The beginnings of the names of such annotations whose prefix has other uses too.
const CONTROLLER_NAMES: &[&str] = &[
    "kubernetes.io/elb.",
    "kubernetes.io/ingress.",
    "zalando.org/aws-",
    "zalando.org/ratelimit",
    "zalando.org/skipper-",
];

/// Parts of the prefixes of tools that read Ingresses and serve none. Their annotations name passwords and the like freely.
const BYSTANDERS: &[&str] = &[
    "argoproj.io",
    "cert-manager.io",
    "certmanager.k8s.io",
    "checksum",
    "external-dns",
    "fairwinds.com",
    "gatus.io",
    "gethomepage.dev",
    "hajimari.io",
    "helm.sh",
    "ingressclass.kubernetes.io",
    "kontiki.local",
    "kube-linter.io",
    "kyverno.io",
    "monitor",
    "stakater.com",
];

/// Parts of names that restrict the access, with any prefix.
const RESTRICTING: &[&str] = &[
    "allow-list",
    "allowed",
    "allowlist",
    "auth",
    "blacklist",
    "blocklist",
    "cidr",
    "client-cert",
    "deny",
    "firewall",
    "jwt",
    "mtls",
    "oidc",
    "passw",
    "saml",
    "source-range",
    "waf-",
    "white-list",
    "whitelist",
];

/// Parts of names whose absence admits no further client, and sends no request to another backend.
const TUNING: &[&str] = &[
    "-redirect-code",
    "access-log",
    "affinity",
    "app-root",
    "body-size",
    "buffer",
    "canary-",
    "certificate-arn",
    "ciphers",
    "compress",
    "connection-proxy-header",
    "cookie-persistence",
    "cors",
    "custom-http-errors",
    "default-backend",
    "forwarding-rule",
    "from-to-www-redirect",
    "gzip",
    "health",
    "hsts",
    "http-version",
    "http2",
    "influxdb",
    "keepalive",
    "lb-method",
    "limit-rate",
    "load-balance",
    "managed-certificates",
    "max-temp-file-size",
    "mirror-",
    "next-upstream",
    "observability",
    "opentelemetry",
    "opentracing",
    "passhostheader",
    "pre-shared-cert",
    "preserve-",
    "proxy-cookie-",
    "proxy-redirect-",
    "retries",
    "retry",
    "rewrite-log",
    "service-upstream",
    "session-cookie-",
    "ssl-cert",
    "ssl-policy",
    "ssl-protocols",
    "static-ip",
    "sticky",
    "success-codes",
    "tags",
    "target-group-attributes",
    "target-proxy",
    "target-type",
    "timeout",
    "upstream-hash-by",
    "url-map",
    "use-port-in-redirects",
    "websocket",
    "x-forwarded-prefix",
];

/// Parts of names, and values, that outweigh a part in [`TUNING`], as in `load-balancer-scheme: internal`.
const NEVER_TUNING: &[&str] = &[
    "client-ssl",
    "internal",
    "login",
    "private",
    "security",
    "snippet",
    "verify",
];

/// Like [`TUNING`], for names that would otherwise count as restricting or as transport.
const TUNING_OF_PROTECTIONS: &[&str] = &[
    "auth-cache",
    "auth-keepalive",
    "auth-realm",
    "modsecurity-transaction-id",
    "proxy-ssl-verify-depth",
];

/// Parts of names for which `false` is the restriction.
const PERMITTING: &[&str] = &[
    "allow-",
    "anonymous",
    "disable",
    "expose",
    "external",
    "funnel",
    "insecure",
    "public",
    "skip",
];

/// What an annotation asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnnotationMeaning {
    /// The Ingress can be served without it.
    Tuning,
    /// It selects the requests of a rule, or changes where they go.
    Routing,
    /// It encrypts or verifies a connection.
    Transport,
    /// Another controller would serve the Ingress only over HTTPS.
    HttpsOnly,
    /// It refuses some clients, or may do so.
    Restriction,
}

/// The annotations of an Ingress that are meant for an ingress controller, except those that its author has waived.
pub fn for_controllers(ingress: &UntypedObject) -> BTreeMap<&str, &str> {
    let all = &ingress.metadata.annotations;
    let mut found = BTreeMap::new();

    for (name, value) in all.iter().filter(|(name, _)| is_for_controller(name)) {
        // Charts repeat the annotations of ingress-nginx with its former prefix.
        let twin = all.get(&format!("nginx.{name}"));

        if twin.is_none_or(|twin| twin.trim() != value.trim()) {
            found.insert(name.as_str(), value.trim());
        }
    }

    for name in all.get(IGNORED).into_iter().flat_map(|names| list(names)) {
        found.remove(name);
    }

    found
}

impl AnnotationMeaning {
    /// The meaning of one of the annotations of [`for_controllers`].
    pub fn of(name: &str, value: &str) -> Self {
        let key = key_of(name);
        let value = value.to_ascii_lowercase();

        // Charts write empty values for the annotations that are not set.
        if value.is_empty() || has_part(&key, TUNING_OF_PROTECTIONS) {
            return Self::Tuning;
        }

        if let Some(meaning) = Self::of_known(name.starts_with(NGINX), &key, &value) {
            return meaning;
        }

        let is_off = matches!(value.as_str(), "false" | "off" | "none") && !has_part(&key, PERMITTING);
        let is_doubtful =
            is_restricting(&key) || has_part(&key, NEVER_TUNING) || NEVER_TUNING.contains(&&*value);
        let is_tuning = has_part(&key, TUNING) && !is_doubtful;

        if is_off || is_tuning {
            Self::Tuning
        } else {
            Self::Restriction
        }
    }

    /// The annotations whose name alone would mislead.
    fn of_known(is_of_nginx: bool, key: &str, value: &str) -> Option<Self> {
        let has_only = |allowed: &[&str]| list(value).all(|item| allowed.contains(&item));

        if boolean(value) == Some(false) {
            return (key == "ingress.allow-http").then_some(Self::HttpsOnly);
        }

        Some(match key {
            "allowlist-source-range" | "whitelist-source-range" => {
                SourceRanges::parse(value)
                    .ok()
                    .filter(SourceRanges::contains_all)?;
                Self::Tuning
            }
            "backend-protocol" if value == "http" => Self::Tuning,
            "canary" | "ssl-redirect" if is_of_nginx => Self::Tuning,
            "permanent-redirect" | "rewrite-target" | "server-alias" | "temporal-redirect"
            | "upstream-vhost" | "use-regex"
                if is_of_nginx =>
            {
                Self::Routing
            }
            "backend-protocol"
            | "force-ssl-redirect"
            | "proxy-ssl-name"
            | "proxy-ssl-secret"
            | "proxy-ssl-server-name"
            | "proxy-ssl-verify"
            | "ssl-passthrough" => {
                if key == "force-ssl-redirect" && !is_of_nginx {
                    Self::HttpsOnly
                } else {
                    Self::Transport
                }
            }
            "force-https"
            | "redirect-to-https"
            | "router.tls"
            | "router.tls.certresolver"
            | "ssl-redirect" => Self::HttpsOnly,
            "protocols" | "router.entrypoints" if has_only(&["https", "websecure"]) => Self::HttpsOnly,
            "protocols" | "router.entrypoints" if has_only(&["http", "https", "web", "websecure"]) => {
                Self::Tuning
            }
            "listen-ports" if value.contains("\"http\"") => Self::Tuning,
            "listen-ports" => Self::HttpsOnly,
            "scheme" if value == "internet-facing" => Self::Tuning,
            // The controller of Google Cloud writes the second one.
            "ingress.allow-http" | "backends" => Self::Tuning,
            _ if key.starts_with("router.tls.domains.") => Self::HttpsOnly,
            _ => return None,
        })
    }
}

/// Whether a restriction that Kontiki does not support holds for all Ingresses of a host in its own controller.
pub fn guards_host(name: &str) -> bool {
    let key = key_of(name);
    let of_handshake = [
        "auth-tls",
        "client-ca",
        "client-cert",
        "mtls",
        "mutual-auth",
        "tls.options",
    ];

    key.starts_with("server-snippet") || (has_part(&key, &of_handshake) && !name.starts_with(NGINX))
}

pub fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" | "on" => Some(true),
        "false" | "f" | "0" | "off" => Some(false),
        _ => None,
    }
}

pub fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn is_for_controller(name: &str) -> bool {
    // The annotations of Traefik 1 have no prefix, and begin with `traefik.`.
    let prefix = match name.split_once('/') {
        Some((prefix, _)) => prefix,
        None if name.starts_with("traefik.") => name,
        None => "",
    };

    if name == "kubernetes.io/ingress.class" || has_part(prefix, BYSTANDERS) {
        return false;
    }

    has_part(prefix, CONTROLLERS)
        || CONTROLLER_NAMES.iter().any(|start| name.starts_with(start))
        || is_restricting(&key_of(name))
}

/// The name without its prefix, in one spelling.
fn key_of(name: &str) -> String {
    let key = name.split_once('/').map_or(name, |(_, key)| key);
    key.to_ascii_lowercase().replace('_', "-")
}

fn is_restricting(key: &str) -> bool {
    let is_about_author = key.contains("author") && !key.contains("authori");
    has_part(key, RESTRICTING) && !is_about_author
}

fn has_part(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

#[cfg(test)]
mod tests {
    use super::AnnotationMeaning::{HttpsOnly, Restriction, Tuning};
    use super::*;

    fn check(expected: Option<AnnotationMeaning>, annotations: &[&str]) {
        for annotation in annotations {
            let (name, value) = annotation.split_once('=').unwrap();
            let meaning = is_for_controller(name).then(|| AnnotationMeaning::of(name, value));
            assert_eq!(meaning, expected, "{annotation}");
        }
    }

    #[test]
    fn an_annotation_of_a_controller_restricts_unless_it_is_known_not_to() {
        check(
            Some(Restriction),
            &[
                "alb.ingress.kubernetes.io/auth-session-timeout=60",
                "alb.ingress.kubernetes.io/group.name=shop",
                "alb.ingress.kubernetes.io/scheme=internal",
                "appgw.ingress.kubernetes.io/waf-policy-for-path=strict",
                "haproxy.org/auth-type=basic-auth",
                "haproxy.router.openshift.io/ip_whitelist=192.0.2.1",
                "ingress.pomerium.io/allow_public_unauthenticated_access=false",
                "k8s.apisix.apache.org/plugin-config-name=keys",
                "konghq.com/plugins=key-auth",
                "ingress.example/login-timeout=60",
                "networking.gke.io/load-balancer-type=Internal",
                "networking.gke.io/v1beta1.FrontendConfig=shop",
                "nginx.ingress.kubernetes.io/enable-global-auth=true",
                "nginx.ingress.kubernetes.io/whitlist-sourcerange=192.0.2.1",
                "tailscale.com/funnel=false",
                "traefik.frontend.whiteList.sourceRange=192.0.2.1",
                "traefik.ingress.kubernetes.io/router.entrypoints=websecure,internal",
                "zalando.org/skipper-filter=oauthGrant()",
                "proxy.example/basic-auth=users",
                "auth-type=basic",
            ],
        );

        check(
            Some(Tuning),
            &[
                "alb.ingress.kubernetes.io/healthcheck-path=/ready",
                "alb.ingress.kubernetes.io/listen-ports=[{\"HTTP\": 80}, {\"HTTPS\": 443}]",
                "alb.ingress.kubernetes.io/scheme=internet-facing",
                "alb.ingress.kubernetes.io/target-type=ip",
                "haproxy.org/timeout-server=60s",
                "ingress.kubernetes.io/ssl-redirect=false",
                "konghq.com/strip-path=false",
                "kubernetes.io/ingress.allow-http=true",
                "nginx.ingress.kubernetes.io/cors-allow-credentials=false",
                "nginx.ingress.kubernetes.io/enable-access-log=true",
                "nginx.ingress.kubernetes.io/enable-global-auth=false",
                "nginx.ingress.kubernetes.io/proxy-buffer-size=16k",
                "nginx.ingress.kubernetes.io/whitelist-source-range=0.0.0.0/0,::/0",
                "nginx.org/client-max-body-size=0",
                "traefik.ingress.kubernetes.io/router.entrypoints=web, websecure",
            ],
        );
    }

    #[test]
    fn each_controller_has_its_way_to_ask_for_https() {
        check(
            Some(HttpsOnly),
            &[
                "alb.ingress.kubernetes.io/listen-ports=[{\"HTTPS\": 443}]",
                "haproxy.org/ssl-redirect=true",
                "ingress.kubernetes.io/force-ssl-redirect=true",
                "konghq.com/protocols=https",
                "kubernetes.io/ingress.allow-http=false",
                "traefik.ingress.kubernetes.io/router.entrypoints=websecure",
                "traefik.ingress.kubernetes.io/router.tls=true",
            ],
        );
    }

    #[test]
    fn the_annotations_of_other_tools_mean_nothing() {
        check(
            None,
            &[
                "acme.cert-manager.io/http01-ingress-class=nginx",
                "argocd.argoproj.io/tracking-id=shop",
                "checksum/auth-secret=0a1b",
                "example.com/author=shop team",
                "field.cattle.io/ingressState={}",
                "gethomepage.dev/widget.password=example",
                "kubernetes.io/ingress.class=nginx",
                "kubernetes.io/tls-acme=true",
                "meta.helm.sh/release-name=shop",
            ],
        );
    }
}
