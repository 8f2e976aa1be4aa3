//! The signers that every cluster has, and the requirements of each for the requests that it signs.

use std::collections::BTreeSet;

use super::request::VerifiedCsr;

/// Signs client certificates for the API server. An administrator approves each request.
pub const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
/// Signs client certificates for node agents, whose requests are approved automatically.
pub const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Signs serving certificates for node agents.
pub const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
/// Signs any request, without a guarantee that the certificate is trusted. New requests for it are rejected,
/// but stored ones may still be signed.
pub const LEGACY: &str = "kubernetes.io/legacy-unknown";

const NODE_PREFIX: &str = "system:node:";
const NODES: &str = "system:nodes";

/// Returns the reason why a signer does not sign a request, or `None` when it does. Signers that are not
/// built in are unrecognized.
pub fn refusal(signer: &str, request: &VerifiedCsr, usages: &[&str]) -> Option<String> {
    match signer {
        CLIENT => client(usages),
        KUBELET_CLIENT => kubelet_client(request, usages),
        KUBELET_SERVING => kubelet_serving(request, usages),
        LEGACY => None,
        other => Some(format!("unrecognized signer name: \"{other}\"")),
    }
}

/// Whether a node agent requests its client certificate.
pub fn is_kubelet_client(request: &VerifiedCsr, usages: &[&str]) -> bool {
    kubelet_client(request, usages).is_none()
}

fn client(usages: &[&str]) -> Option<String> {
    const REQUIRED: &str = "client auth";
    const ALLOWED: &[&str] = &[REQUIRED, "digital signature", "key encipherment"];

    if let Some(other) = usages.iter().find(|usage| !ALLOWED.contains(usage)) {
        return Some(format!("invalid usage for client certificate: {other}"));
    }

    let is_missing = !usages.contains(&REQUIRED);
    is_missing.then(|| format!("missing required usage for client certificate: {REQUIRED}"))
}

fn kubelet_client(request: &VerifiedCsr, usages: &[&str]) -> Option<String> {
    if request.organizations != [NODES] {
        return Some("subject organization is not system:nodes".to_owned());
    }

    let names = [
        (request.dns_names.is_empty(), "DNS"),
        (request.emails.is_empty(), "Email"),
        (request.addresses.is_empty(), "IP"),
        (request.uris.is_empty(), "URI"),
    ];

    if let Some((_, what)) = names.iter().find(|(is_empty, _)| !is_empty) {
        return Some(format!("{what} subjectAltNames are not allowed"));
    }

    if !request.common_name.starts_with(NODE_PREFIX) {
        return Some("subject common name does not begin with system:node:".to_owned());
    }

    usages_problem(usages, "client auth")
}

fn kubelet_serving(request: &VerifiedCsr, usages: &[&str]) -> Option<String> {
    if request.organizations != [NODES] {
        return Some("subject organization is not system:nodes".to_owned());
    }

    if request.dns_names.is_empty() && request.addresses.is_empty() {
        return Some("DNS or IP subjectAltName is required".to_owned());
    }

    if !request.emails.is_empty() {
        return Some("Email subjectAltNames are not allowed".to_owned());
    }

    if !request.uris.is_empty() {
        return Some("URI subjectAltNames are not allowed".to_owned());
    }

    usages_problem(usages, "server auth").or_else(|| {
        (!request.common_name.starts_with(NODE_PREFIX))
            .then(|| "subject common name does not begin with system:node:".to_owned())
    })
}

/// Only RSA keys need the usage `key encipherment`, so both sets are accepted.
fn usages_problem(usages: &[&str], purpose: &str) -> Option<String> {
    let have: BTreeSet<&str> = usages.iter().copied().collect();
    let few = BTreeSet::from(["digital signature", purpose]);
    let all = BTreeSet::from(["digital signature", "key encipherment", purpose]);
    let listed: Vec<&str> = all.iter().copied().collect();
    (have != few && have != all).then(|| format!("usages did not match [{}]", listed.join(" ")))
}
