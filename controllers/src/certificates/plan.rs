//! Decides the next step for a CertificateSigningRequest. The certificate authority passes the contents of
//! the request as facts.

use controller_runtime::ObjectMetadata;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

/// The signers of this controller. Other signers belong to other components.
const SIGNERS: [&str; 4] = [
    "kubernetes.io/kube-apiserver-client",
    "kubernetes.io/kube-apiserver-client-kubelet",
    "kubernetes.io/kubelet-serving",
    "kubernetes.io/legacy-unknown",
];

/// Time after which a completed request is deleted.
const DECIDED: SignedDuration = SignedDuration::from_hours(1);
/// Time after which a request without a decision or certificate is deleted.
const UNDECIDED: SignedDuration = SignedDuration::from_hours(24);

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CertificateSigningRequest {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: CsrSpec,
    pub(crate) status: CsrStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CsrSpec {
    pub(crate) signer_name: String,
    pub(crate) username: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CsrStatus {
    pub(crate) conditions: Vec<CsrCondition>,
    pub(crate) certificate: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CsrCondition {
    pub(crate) r#type: String,
    pub(crate) last_update_time: Option<Timestamp>,
}

/// The contents of a certificate request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CsrContents {
    /// Common name of the subject.
    pub common_name: String,
    /// Whether it is a valid request for the client certificate of a node agent, which can be approved
    /// automatically.
    pub is_kubelet_client: bool,
    /// The reason why the signer rejects the request, if it does.
    pub refusal: Option<String>,
}

/// A permission of the requester that leads to an automatic approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ApprovalRule {
    /// The subresource of CertificateSigningRequests that the requester must be allowed to create.
    pub(crate) subresource: &'static str,
    /// The message of the approval.
    pub(crate) message: &'static str,
}

const OWN: ApprovalRule = ApprovalRule {
    subresource: "selfnodeclient",
    message: "Auto approving self kubelet client certificate after SubjectAccessReview.",
};

const ANY: ApprovalRule = ApprovalRule {
    subresource: "nodeclient",
    message: "Auto approving kubelet client certificate after SubjectAccessReview.",
};

/// The next step for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CsrAction {
    /// Nothing before this time, at which the request expires.
    Wait(Option<Timestamp>),
    /// The request has expired.
    Delete,
    /// Approve the request if the requester has one of these permissions.
    Approve(Vec<ApprovalRule>),
    /// Mark the request as failed with this message.
    Fail(String),
    Sign,
}

impl CertificateSigningRequest {
    fn condition(&self, name: &str) -> Option<&CsrCondition> {
        self.status
            .conditions
            .iter()
            .find(|condition| condition.r#type == name)
    }

    fn has(&self, name: &str) -> bool {
        self.condition(name).is_some()
    }

    fn issued(&self) -> bool {
        !self.status.certificate.is_empty()
    }

    /// Whether the next step depends on the contents of the request.
    pub(crate) fn is_open(&self) -> bool {
        let undecided = !self.has("Approved") && !self.has("Denied");
        !self.issued() && (undecided || (self.has("Approved") && !self.has("Failed")))
    }
}

/// The next step for a request. `facts` are missing if its contents are invalid.
pub(crate) fn plan(
    csr: &CertificateSigningRequest,
    facts: Option<&CsrContents>,
    now: Timestamp,
) -> CsrAction {
    let expiry = expiry(csr);

    if expiry.is_some_and(|expiry| now > expiry) {
        return CsrAction::Delete;
    }

    let wait = CsrAction::Wait(expiry);

    let (true, Some(facts)) = (csr.is_open(), facts) else {
        return wait;
    };

    if csr.has("Approved") {
        return match &facts.refusal {
            _ if !SIGNERS.contains(&csr.spec.signer_name.as_str()) => wait,
            Some(text) => CsrAction::Fail(text.clone()),
            None => CsrAction::Sign,
        };
    }

    if !facts.is_kubelet_client {
        return wait;
    }

    let is_own = csr.spec.username == facts.common_name;
    CsrAction::Approve(if is_own { vec![OWN, ANY] } else { vec![ANY] })
}

/// The time at which a request is deleted.
fn expiry(csr: &CertificateSigningRequest) -> Option<Timestamp> {
    let since = |name: &str, stay: SignedDuration| Some(csr.condition(name)?.last_update_time? + stay);
    let approved = if csr.issued() { DECIDED } else { UNDECIDED };
    let unhandled = csr.status.conditions.is_empty();

    let created = csr
        .metadata
        .creation_timestamp
        .filter(|_| unhandled)
        .map(|at| at + UNDECIDED);

    [
        since("Denied", DECIDED),
        since("Failed", DECIDED),
        since("Approved", approved),
        created,
    ]
    .into_iter()
    .flatten()
    .min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::described::Described;
    use json_tree::{Value, json};

    const NOW: &str = "2026-01-02T00:00:00Z";

    /// A request is named by its signer.
    fn check(text: &str, facts: Option<CsrContents>, expected: CsrAction) {
        let request = Described::new(
            text,
            &[
                "approvedMinutesAgo",
                "deniedMinutesAgo",
                "failedMinutesAgo",
                "issued",
            ],
        );
        let now: Timestamp = NOW.parse().expect("a time");
        let mut conditions: Vec<Value> = Vec::new();

        for name in ["Approved", "Denied", "Failed"] {
            if let Some(minutes) = request.value(&format!("{}MinutesAgo", name.to_lowercase())) {
                let ago = SignedDuration::from_mins(minutes.parse().expect("minutes"));
                conditions.push(
                    json!({ "type": name, "status": "True", "lastUpdateTime": (now - ago).to_string() }),
                );
            }
        }

        let certificate = if request.is("issued") { "Zm9v" } else { "" };

        let csr: CertificateSigningRequest = json_tree::from_value(json!({
            "metadata": { "name": "c", "creationTimestamp": "2026-01-01T12:00:00Z" },
            "spec": { "signerName": format!("kubernetes.io/{}", request.name), "username": "system:node:a" },
            "status": { "conditions": conditions, "certificate": certificate },
        }))
        .expect("a request");

        assert_eq!(plan(&csr, facts.as_ref(), now), expected, "{text}");
    }

    fn node(name: &str) -> Option<CsrContents> {
        Some(CsrContents {
            common_name: name.to_owned(),
            is_kubelet_client: true,
            refusal: None,
        })
    }

    fn other() -> Option<CsrContents> {
        Some(CsrContents::default())
    }

    fn after(hours: i64, minutes: i64) -> CsrAction {
        let now: Timestamp = NOW.parse().expect("a time");
        CsrAction::Wait(Some(now + SignedDuration::from_mins(hours * 60 - minutes)))
    }

    #[test]
    fn only_client_certificates_of_node_agents_are_approved() {
        check(
            "kube-apiserver-client-kubelet",
            node("system:node:a"),
            CsrAction::Approve(vec![OWN, ANY]),
        );

        check(
            "kube-apiserver-client-kubelet",
            node("system:node:b"),
            CsrAction::Approve(vec![ANY]),
        );

        check("kubelet-serving", other(), after(12, 0));
        check("kube-apiserver-client-kubelet", None, after(12, 0));

        check(
            "kube-apiserver-client-kubelet deniedMinutesAgo=5",
            node("system:node:a"),
            after(1, 5),
        );
    }

    #[test]
    fn approved_requests_are_signed_or_fail() {
        let refused = || {
            Some(CsrContents {
                refusal: Some("no".to_owned()),
                ..CsrContents::default()
            })
        };

        check(
            "kube-apiserver-client approvedMinutesAgo=5",
            other(),
            CsrAction::Sign,
        );
        check("legacy-unknown approvedMinutesAgo=5", other(), CsrAction::Sign);

        check(
            "kubelet-serving approvedMinutesAgo=5",
            refused(),
            CsrAction::Fail("no".to_owned()),
        );

        check(
            "kubelet-serving approvedMinutesAgo=5 failedMinutesAgo=5",
            refused(),
            after(1, 5),
        );
        check(
            "kubelet-serving approvedMinutesAgo=5 issued",
            other(),
            after(1, 5),
        );
        check("other-signer approvedMinutesAgo=5", refused(), after(24, 5));
    }

    #[test]
    fn old_requests_are_deleted() {
        check(
            "kubelet-serving approvedMinutesAgo=61 issued",
            other(),
            CsrAction::Delete,
        );
        check("other-signer approvedMinutesAgo=61", other(), after(24, 61));
        check("other-signer approvedMinutesAgo=1441", other(), CsrAction::Delete);
        check("kubelet-serving deniedMinutesAgo=61", other(), CsrAction::Delete);
    }
}
