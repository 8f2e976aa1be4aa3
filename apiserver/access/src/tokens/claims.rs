//! The claims of a token.

use serde::{Deserialize, Serialize};

use crate::user::{UserInfo, service_account_username};

/// An object that a token refers to, by name and uid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BoundObjectRef {
    /// The name of the object.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The uid of the object. It is empty for a node that did not exist when the token was issued.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

/// The object that a token is bound to. The token becomes invalid when the object is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum BoundTo {
    /// Only the service account.
    #[default]
    Account,
    /// A pod. Its node is part of the token for information and is not checked.
    Pod {
        /// The pod.
        pod: BoundObjectRef,
        /// The node of the pod.
        node: Option<BoundObjectRef>,
    },
    /// A Secret.
    Secret(BoundObjectRef),
    /// A node.
    Node(BoundObjectRef),
}

/// The claims of a token. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TokenClaims {
    /// The recipients that may accept the token.
    pub audiences: Vec<String>,
    /// The last second in which the token is valid.
    pub expires: i64,
    /// The time at which the token was issued.
    pub issued: i64,
    /// The issuer of the token.
    pub issuer: String,
    /// The unique id of the token.
    pub id: String,
    /// The first second in which the token is valid.
    pub not_before: i64,
    /// The namespace of the service account.
    pub namespace: String,
    /// The service account.
    pub account: BoundObjectRef,
    /// The object that the token is bound to.
    pub bound: BoundTo,
    /// The time after which each use of the token is reported, because the client should have requested a new one.
    pub warn_after: Option<i64>,
}

impl TokenClaims {
    /// Returns whether this is the token of a pod for the API server alone. Another issuer or audience than the default shows
    /// that another system verifies the token, which may accept only RSA.
    pub fn is_internal(&self) -> bool {
        matches!(self.bound, BoundTo::Pod { .. })
            && self.issuer == super::DEFAULT_ISSUER
            && self.audiences == [super::DEFAULT_ISSUER]
    }

    /// Returns the subject, `system:serviceaccount:NAMESPACE:NAME`.
    pub fn subject(&self) -> String {
        service_account_username(&self.namespace, &self.account.name)
    }

    /// Returns the user that the token identifies.
    pub fn user(&self) -> UserInfo {
        let mut user = UserInfo::service_account(&self.namespace, &self.account.name, &self.account.uid);

        let mut extra = |key: &str, value: &str| {
            if !value.is_empty() {
                user.extra.insert(
                    format!("authentication.kubernetes.io/{key}"),
                    vec![value.to_owned()],
                );
            }
        };

        if !self.id.is_empty() {
            extra("credential-id", &format!("JTI={}", self.id));
        }

        let node = match &self.bound {
            BoundTo::Pod { pod, node } => {
                extra("pod-name", &pod.name);
                extra("pod-uid", &pod.uid);
                node.as_ref()
            }
            BoundTo::Node(node) => Some(node),
            BoundTo::Account | BoundTo::Secret(_) => None,
        };

        if let Some(node) = node {
            extra("node-name", &node.name);
            extra("node-uid", &node.uid);
        }

        user
    }

    /// Returns the payload of the token.
    pub fn payload(&self) -> Vec<u8> {
        let (pod, secret, node) = match &self.bound {
            BoundTo::Account => (None, None, None),
            BoundTo::Pod { pod, node } => (Some(pod.clone()), None, node.clone()),
            BoundTo::Secret(secret) => (None, Some(secret.clone()), None),
            BoundTo::Node(node) => (None, None, Some(node.clone())),
        };

        let payload = TokenPayload {
            aud: Audiences::Many(self.audiences.clone()),
            exp: Some(self.expires),
            iat: Some(self.issued),
            iss: self.issuer.clone(),
            jti: self.id.clone(),
            kubernetes: KubernetesClaims {
                namespace: self.namespace.clone(),
                node,
                pod,
                secret,
                serviceaccount: self.account.clone(),
                warnafter: self.warn_after,
            },
            nbf: Some(self.not_before),
            sub: self.subject(),
        };

        serde_json::to_vec(&payload).expect("claims are plain strings and numbers")
    }

    /// Reads a payload with a verified signature. Returns `None` if the subject is not the service account in the
    /// claims.
    pub fn from_payload(payload: &[u8]) -> Option<TokenClaims> {
        let payload: TokenPayload = serde_json::from_slice(payload).ok()?;

        let KubernetesClaims {
            namespace,
            node,
            pod,
            secret,
            serviceaccount,
            warnafter,
        } = payload.kubernetes;

        let bound = match (pod, secret, node) {
            (Some(pod), _, node) => BoundTo::Pod { pod, node },
            (None, Some(secret), _) => BoundTo::Secret(secret),
            (None, None, Some(node)) => BoundTo::Node(node),
            (None, None, None) => BoundTo::Account,
        };

        let claims = TokenClaims {
            audiences: payload.aud.into_list(),
            expires: payload.exp?,
            issued: payload.iat.unwrap_or_default(),
            issuer: payload.iss,
            id: payload.jti,
            not_before: payload.nbf.unwrap_or_default(),
            namespace,
            account: serviceaccount,
            bound,
            warn_after: warnafter.filter(|at| *at != 0),
        };

        (payload.sub == claims.subject()).then_some(claims)
    }
}

/// Returns the issuer in a payload, which is not verified.
pub(crate) fn peek_issuer(payload: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct IssuerClaim {
        #[serde(default)]
        iss: String,
    }

    serde_json::from_slice::<IssuerClaim>(payload)
        .ok()
        .map(|payload| payload.iss)
}

/// The encoded payload. Its fields are in alphabetical order.
#[derive(Serialize, Deserialize)]
struct TokenPayload {
    #[serde(default)]
    aud: Audiences,
    exp: Option<i64>,
    iat: Option<i64>,
    iss: String,
    #[serde(default)]
    jti: String,
    #[serde(rename = "kubernetes.io")]
    kubernetes: KubernetesClaims,
    nbf: Option<i64>,
    sub: String,
}

#[derive(Serialize, Deserialize)]
struct KubernetesClaims {
    #[serde(default)]
    namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<BoundObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pod: Option<BoundObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret: Option<BoundObjectRef>,
    #[serde(default)]
    serviceaccount: BoundObjectRef,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    warnafter: Option<i64>,
}

/// A single audience may be encoded without a list.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Audiences {
    One(String),
    Many(Vec<String>),
}

impl Default for Audiences {
    fn default() -> Audiences {
        Audiences::Many(Vec::new())
    }
}

impl Audiences {
    fn into_list(self) -> Vec<String> {
        match self {
            Audiences::One(audience) => vec![audience],
            Audiences::Many(audiences) => audiences,
        }
    }
}
