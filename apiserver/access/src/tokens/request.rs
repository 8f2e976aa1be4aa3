//! TokenRequest: validates a request and determines the claims of the token.
//!
//! The API server calls [`prepare`], then runs admission, then calls [`grant`]. Both functions use only their
//! arguments.
//!
//! Upstream: `pkg/registry/core/serviceaccount/storage`.

use jiff::{SignedDuration, Timestamp};
use values::go;

use super::claims::{BoundObjectRef, BoundTo, TokenClaims};
use crate::Tree;

/// The lifetime that node agents request for pods. Old clients never read the token file again. Such a token is
/// therefore valid for a year, and its use after this time is only reported.
const POD_TOKEN_SECONDS: i64 = 3607;
/// One year.
const EXTENDED_SECONDS: i64 = 365 * 24 * 60 * 60;
/// The lifetime if the request contains none.
const DEFAULT_SECONDS: i64 = 3600;
const SECONDS_MIN: i64 = 600;
const SECONDS_MAX: i64 = 1 << 32;

/// The reason why a token is not issued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRequestError {
    /// The response is 422 with kind TokenRequest.
    #[error("{field}: Invalid value: {value}: {detail}")]
    Invalid {
        /// The name in the Status: that of the account for errors in the metadata, otherwise empty.
        name: String,
        /// The path of the field.
        field: &'static str,
        /// The value in JSON.
        value: Tree,
        /// The description of the error.
        detail: &'static str,
    },
    /// The response is 409. Its message has the kind in place of the resource.
    #[error("Operation cannot be fulfilled on {resource} {}: {detail}", go::quote(.name))]
    Conflict {
        /// One of `Pod`, `Secret`, `Node` and `TokenRequest.authentication.k8s.io`.
        resource: String,
        /// The group in the details of the Status.
        group: &'static str,
        /// The kind in the details of the Status.
        kind: &'static str,
        /// The name of the object.
        name: String,
        /// The description of the conflict.
        detail: String,
    },
    /// The response is 404.
    #[error("{resource} {} not found", go::quote(.name))]
    NotFound {
        /// The plural name of the resource.
        resource: &'static str,
        /// The name of the object.
        name: String,
    },
    /// The response is 400.
    #[error("{0}")]
    BadRequest(String),
}

/// The stored objects that a token can be bound to.
pub trait BindableObjects {
    /// Returns a pod.
    fn pod(&self, namespace: &str, name: &str) -> Option<Tree>;
    /// Returns a Secret.
    fn secret(&self, namespace: &str, name: &str) -> Option<Tree>;
    /// Returns a node.
    fn node(&self, name: &str) -> Option<Tree>;
}

/// The values that the server adds to a request.
#[derive(Clone, Copy, Debug)]
pub struct TokenIssueOptions<'a> {
    /// The issuer of the token.
    pub issuer: &'a str,
    /// The API server's own audiences, which are the default.
    pub audiences: &'a [String],
    /// The current time.
    pub now: Timestamp,
    /// A new unique id.
    pub id: &'a str,
    /// Whether the token of a pod is valid for a year.
    pub extends: bool,
}

/// A token that has to be signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenGrant {
    /// The claims of the token.
    pub claims: TokenClaims,
    /// The value of `status.expirationTimestamp`: the requested lifetime, even if the token is valid for longer.
    pub expiration: Timestamp,
}

/// Sets the default lifetime.
pub fn default(request: &mut Tree) {
    if request["spec"]["expirationSeconds"].is_null() {
        request["spec"]["expirationSeconds"] = DEFAULT_SECONDS.into();
    }
}

/// Completes a request for `account`, the stored ServiceAccount, and validates it: uid, audiences and lifetime. Call
/// [`check_names`] before reading the account.
pub fn prepare(
    request: &mut Tree,
    account: &Tree,
    terms: &TokenIssueOptions<'_>,
) -> Result<(), TokenRequestError> {
    let stored = &account["metadata"];
    let uid = text(&stored["uid"]);
    let wanted = text(&request["metadata"]["uid"]);

    if !wanted.is_empty() && wanted != uid {
        return Err(TokenRequestError::Conflict {
            resource: "TokenRequest.authentication.k8s.io".to_owned(),
            group: "authentication.k8s.io",
            kind: "TokenRequest",
            name: text(&stored["name"]).to_owned(),
            detail: format!(
                "the UID in the token request ({wanted}) does not match the UID of the service account ({uid})"
            ),
        });
    }

    for field in ["name", "namespace", "uid"] {
        request["metadata"][field] = stored[field].clone();
    }

    request["metadata"]["creationTimestamp"] = seconds(terms.now).to_string().into();

    if request["spec"]["audiences"].as_array().is_none_or(Vec::is_empty) {
        request["spec"]["audiences"] = terms.audiences.to_vec().into();
    }

    default(request);
    check_lifetime(&request["spec"]["expirationSeconds"])
}

/// Checks that the name and the namespace in the request, if present, are those of the path.
pub fn check_names(request: &Tree, namespace: &str, name: &str) -> Result<(), TokenRequestError> {
    let checks = [
        (
            "name",
            "metadata.name",
            name,
            "must match the service account name if specified",
        ),
        (
            "namespace",
            "metadata.namespace",
            namespace,
            "must match the service account namespace if specified",
        ),
    ];

    for (key, field, path, detail) in checks {
        let given = text(&request["metadata"][key]);

        if !given.is_empty() && given != path {
            return Err(TokenRequestError::Invalid {
                name: name.to_owned(),
                field,
                value: given.into(),
                detail,
            });
        }
    }

    Ok(())
}

fn check_lifetime(value: &Tree) -> Result<(), TokenRequestError> {
    let seconds = value.as_i64().unwrap_or_default();

    let detail = match seconds {
        ..SECONDS_MIN => "may not specify a duration less than 10 minutes",
        SECONDS_MIN..=SECONDS_MAX => return Ok(()),
        _ => "may not specify a duration larger than 2^32 seconds",
    };

    Err(TokenRequestError::Invalid {
        name: String::new(),
        field: "spec.expirationSeconds",
        value: value.clone(),
        detail,
    })
}

/// Returns the token for a prepared request.
pub fn grant(
    request: &Tree,
    account: &Tree,
    objects: &dyn BindableObjects,
    terms: &TokenIssueOptions<'_>,
) -> Result<TokenGrant, TokenRequestError> {
    let metadata = &account["metadata"];
    let namespace = text(&metadata["namespace"]);

    let bound = bind(
        &request["spec"]["boundObjectRef"],
        namespace,
        text(&metadata["name"]),
        objects,
    )?;

    let audiences: Vec<String> = strings(&request["spec"]["audiences"]);

    let asked = request["spec"]["expirationSeconds"]
        .as_i64()
        .unwrap_or(DEFAULT_SECONDS);

    let for_api = audiences
        .iter()
        .all(|audience| terms.audiences.contains(audience));

    let extend =
        terms.extends && asked == POD_TOKEN_SECONDS && for_api && matches!(bound, BoundTo::Pod { .. });

    let now = terms.now.as_second();

    let claims = TokenClaims {
        audiences,
        expires: now + if extend { EXTENDED_SECONDS } else { asked },
        issued: now,
        issuer: terms.issuer.to_owned(),
        id: terms.id.to_owned(),
        not_before: now,
        namespace: namespace.to_owned(),
        account: reference(account),
        bound,
        warn_after: extend.then_some(now + asked),
    };

    Ok(TokenGrant {
        claims,
        expiration: seconds(terms.now) + SignedDuration::from_secs(asked),
    })
}

fn bind(
    wanted: &Tree,
    namespace: &str,
    account: &str,
    objects: &dyn BindableObjects,
) -> Result<BoundTo, TokenRequestError> {
    if !wanted.is_object() {
        return Ok(BoundTo::Account);
    }

    let version = text(&wanted["apiVersion"]);
    let kind = text(&wanted["kind"]);
    let name = text(&wanted["name"]);

    let missing = |resource| match name {
        "" => TokenRequestError::BadRequest("Name parameter required.".to_owned()),
        name => TokenRequestError::NotFound {
            resource,
            name: name.to_owned(),
        },
    };

    let (group, version) = version.split_once('/').unwrap_or(("", version));

    let (kind, object, bound) = match (group, kind) {
        ("", "Pod") => {
            let pod = objects.pod(namespace, name).ok_or_else(|| missing("pods"))?;

            if text(&pod["spec"]["serviceAccountName"]) != account {
                return Err(TokenRequestError::BadRequest(format!(
                    "cannot bind token for serviceaccount {} to pod running with different serviceaccount name.",
                    go::quote(account)
                )));
            }

            let bound = BoundTo::Pod {
                pod: reference(&pod),
                node: node_of(&pod, objects),
            };

            ("Pod", pod, bound)
        }
        ("", "Node") => {
            let node = objects.node(name).ok_or_else(|| missing("nodes"))?;
            let bound = BoundTo::Node(reference(&node));
            ("Node", node, bound)
        }
        ("", "Secret") => {
            let secret = objects
                .secret(namespace, name)
                .ok_or_else(|| missing("secrets"))?;

            let bound = BoundTo::Secret(reference(&secret));
            ("Secret", secret, bound)
        }
        _ => {
            let why = format!("cannot bind token to object of type {group}/{version}, Kind={kind}");
            return Err(TokenRequestError::BadRequest(why));
        }
    };

    let uid = text(&wanted["uid"]);

    if !uid.is_empty() && uid != text(&object["metadata"]["uid"]) {
        return Err(TokenRequestError::Conflict {
            resource: kind.to_owned(),
            group: "",
            kind,
            name: name.to_owned(),
            detail: format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. \
                 The object might have been deleted and then recreated"
            ),
        });
    }

    Ok(bound)
}

/// Returns the node of a pod, without a uid if the node does not exist.
fn node_of(pod: &Tree, objects: &dyn BindableObjects) -> Option<BoundObjectRef> {
    let name = Some(text(&pod["spec"]["nodeName"])).filter(|name| !name.is_empty())?;

    let unknown = || BoundObjectRef {
        name: name.to_owned(),
        uid: String::new(),
    };

    Some(objects.node(name).map_or_else(unknown, |node| reference(&node)))
}

fn reference(object: &Tree) -> BoundObjectRef {
    let field = |name: &str| text(&object["metadata"][name]).to_owned();

    BoundObjectRef {
        name: field("name"),
        uid: field("uid"),
    }
}

/// Removes the fraction, because times in the API have whole seconds.
fn seconds(at: Timestamp) -> Timestamp {
    Timestamp::from_second(at.as_second()).expect("a second of a timestamp is one")
}

fn text(tree: &Tree) -> &str {
    tree.as_str().unwrap_or_default()
}

fn strings(tree: &Tree) -> Vec<String> {
    let items = tree.as_array().map(Vec::as_slice).unwrap_or_default();
    items.iter().filter_map(Tree::as_str).map(str::to_owned).collect()
}
