//! Data of clients besides objects: selectors, queries, tokens, certificates.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use access::tokens::{
    BoundObject, BoundObjects, ServiceAccountSigner, TokenClaims, TokenSigningKey, TokenVerifier,
};
use apiserver::untrusted;
use nodeagent::server::{identity::AuthenticatedClient, query};
use schema::Tree;
use schema::selectors::{fields, labels};

use crate::document::cut;

/// A label selector as text and as an object.
pub fn label_selector(data: &[u8]) {
    let text = String::from_utf8_lossy(data);

    if let Ok(selector) = labels::ParsedLabelSelector::parse(&text) {
        let keys: BTreeSet<&str> = selector
            .requirements()
            .iter()
            .map(|requirement| &*requirement.key)
            .collect();

        for value in [None, Some(""), Some("a"), Some("7")] {
            let each = selector
                .requirements()
                .iter()
                .all(|requirement| requirement.holds(value));

            assert_eq!(
                selector.matches(|key| value.filter(|_| keys.contains(key))),
                each,
                "{text}"
            );
        }

        assert_eq!(selector.is_everything(), selector.requirements().is_empty());
    }

    if let Ok((tree, _)) = schema::decode::json(data) {
        let _ = labels::ParsedLabelSelector::from_tree(Some(&tree));
    }
}

/// A field selector.
pub fn field_selector(data: &[u8]) {
    let text = String::from_utf8_lossy(data);

    if let Ok(selector) = fields::FieldSelector::parse(&text) {
        selector.matches(|_| Some("a"));

        if let Some(name) = selector.required("metadata.name") {
            assert!(!selector.matches(|_| Some("")) || name.is_empty());
        }
    }
}

/// The options of every verb, from a query, a content type and a body: `query tent type y`.
pub fn options(data: &[u8]) {
    let (query, rest) = cut(data, b"\n");
    let (content_type, body) = cut(rest, b"\n");

    let refused = untrusted::options(
        &String::from_utf8_lossy(query),
        body,
        &String::from_utf8_lossy(content_type),
    );

    for status in refused {
        let code = status["code"].as_u64().expect("a code");
        assert!((400..500).contains(&code), "{status}");
        assert_ne!(status["message"], Tree::from(""), "{status}");
    }

    untrusted::accepted(&String::from_utf8_lossy(content_type));
}

/// `METHOD /path?query`, as the API server and the node agent parse it.
pub fn request_line(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (method, target) = text.split_once(' ').unwrap_or(("GET", &text));
    let (path, raw_query) = target.split_once('?').unwrap_or((target, ""));
    let [verb, ..] = untrusted::request(method, path, raw_query);

    assert!(
        !verb.is_empty() || !matches!(method, "GET" | "POST" | "PUT" | "PATCH" | "DELETE"),
        "{text}"
    );

    let on_node = query::AgentQuery::parse(raw_query);

    for (name, value) in untrusted::query(raw_query) {
        // The node agent has no rule for semicolons. Without them, both parse the query alike.
        if !raw_query.contains(';') {
            assert!(
                on_node.all(&name).any(|other| other == value),
                "{name}={value} in {raw_query}"
            );
        }
    }
}

/// A continue token.
pub fn continue_token(data: &[u8]) {
    let text = String::from_utf8_lossy(data);

    if let Ok((revision, start)) = untrusted::continue_token(&text) {
        let again = untrusted::continue_token(&untrusted::continue_token_of(revision, &start));
        assert_eq!(again, Ok((revision, start)));
    }
}

/// A bearer token, and the claims of a token with a valid signature.
pub fn token(data: &[u8]) {
    static VERIFIER: LazyLock<TokenVerifier> = LazyLock::new(|| {
        let signer = ServiceAccountSigner::with_key(TokenSigningKey::generate().expect("a key"));
        TokenVerifier::new(signer, "https://kubernetes.default.svc", &["api".to_owned()])
    });

    let text = String::from_utf8_lossy(data);
    let verified = VERIFIER.verify(&text, &[], jiff::Timestamp::UNIX_EPOCH, &NoObjects);
    assert!(verified.is_err(), "accepted without a valid signature: {text}");

    if let Some(claims) = TokenClaims::from_payload(data) {
        assert_eq!(TokenClaims::from_payload(&claims.payload()), Some(claims.clone()));
        assert!(claims.user().name.starts_with("system:serviceaccount:"));
    }
}

struct NoObjects;

impl BoundObjects for NoObjects {
    fn service_account(&self, _: &str, _: &str) -> Option<BoundObject> {
        None
    }

    fn pod(&self, _: &str, _: &str) -> Option<BoundObject> {
        None
    }

    fn secret(&self, _: &str, _: &str) -> Option<BoundObject> {
        None
    }

    fn node(&self, _: &str) -> Option<BoundObject> {
        None
    }
}

/// A certificate, as the API server and the node agent read it. Both must find the same user.
pub fn certificate(data: &[u8]) {
    let on_server = access::authn::user_of_certificate(data);
    let on_node = AuthenticatedClient::from_certificate(data);

    if let (Some(user), Some(identity)) = (on_server, on_node) {
        assert_eq!(user.name, identity.name);
    }
}

/// A certificate signing request, as the approver and the signer read it. Reading it twice must give the same result.
pub fn certificate_request(data: &[u8]) {
    use base64::Engine as _;
    let request = base64::engine::general_purpose::STANDARD.encode(data);

    let csr = json_tree::json!({"spec": {
        "request": request, "signerName": "kubernetes.io/kubelet-serving", "usages": ["server auth"],
    }});

    if let Ok(read) = apiserver::signing::read(&csr) {
        assert_eq!(apiserver::signing::read(&csr), Ok(read));
    }
}
