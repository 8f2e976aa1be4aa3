//! The records of client certificates and revocations, and the decision whether a credential is revoked.
//!
//! A revocation names one certificate, one session of the web page, or one user. That of a user also ends the certificates of
//! which the cluster has no record. Dates cannot tell the earlier certificates from the later ones, because issuers back-date
//! them. So the record of an issued certificate names the revocation that it follows, and only for the others does the date
//! decide. docs/decisions/0024-revocation.md has the alternatives.
//!
//! The records are in resources that the API does not serve, see [`api_objects::credentials`]. Nothing here has an effect.

use access::authn::ClientCertificate;
use access::users;
use api_objects::credentials::{CREDENTIALS, REVOCATIONS};
use bytes::Bytes;
use jiff::Timestamp;
use mvcc::{Entry, Key, Revision, StoredObject, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// The indexed attribute with the user whom a certificate names.
pub(crate) const USER: &str = "user";
/// The indexed attribute with the user who has requested a certificate or made a grant.
pub(crate) const AUTHOR: &str = "author";

/// A client certificate that the cluster has issued or seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateRecord {
    /// What the certificate says.
    pub certificate: ClientCertificate,
    /// `None` if the cluster has only seen the certificate.
    pub issuance: Option<CertificateIssuance>,
    /// When a server last accepted it. Later uses are recorded only after some minutes.
    pub last_use: Option<Timestamp>,
}

/// How the cluster has issued a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateIssuance {
    /// The user who has created the CertificateSigningRequest; `None` if a server has issued the certificate for itself.
    pub requester: Option<String>,
    /// The uid of the revocation of its user that was in force when the certificate was requested.
    pub(crate) follows: Option<String>,
}

/// Access that the user of a certificate has given to others, and that outlasts the revocation of that user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantRecord {
    pub(crate) author: String,
    /// The resource of a binding, of a Secret with a token, or of the service account for which a token was requested.
    pub(crate) resource: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    /// When the last of the requested tokens expires.
    pub(crate) expires: Option<Timestamp>,
}

/// An object of the resource [`CREDENTIALS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum CredentialRecord {
    Certificate(CertificateRecord),
    Grant(GrantRecord),
    /// A server enforces the revocations up to a revision, also on its open connections and on the nodes that ask it.
    Confirmation {
        member: u64,
        revision: u64,
    },
}

/// An object of the resource [`REVOCATIONS`]. Its name says what it revokes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revocation {
    pub(crate) user: String,
    pub(crate) time: Timestamp,
    /// When all that it revokes has expired; `None` if that is unknown.
    pub(crate) until: Option<Timestamp>,
}

/// What a request shows that can be revoked: a certificate, a session, or a session that began with a certificate.
#[derive(Debug)]
pub(crate) struct Credential {
    pub(crate) certificate: Option<ClientCertificate>,
    pub(crate) session: Option<String>,
    /// The name of the revocation of its user, so that no request has to compute it.
    user_revocation: String,
}

/// The form in which a record is stored. It has metadata, because all readers of the store expect them.
#[derive(Deserialize)]
struct StoredRecord<T> {
    spec: T,
}

/// The certificates in a state, also the expired and the revoked ones.
pub fn certificates(view: &View) -> impl Iterator<Item = CertificateRecord> {
    view.list(CREDENTIALS, None, None)
        .filter_map(|entry| read_certificate(entry))
}

/// Whether a certificate is revoked, by itself or with its user.
pub fn is_revoked(view: &View, certificate: &ClientCertificate) -> bool {
    is_revoked_with(view, certificate, &user_revocation_name(&certificate.user))
}

/// Whether a server that is cut off still accepts the certificates of a user. The administrator needs it to repair the
/// cluster, and the nodes and components to keep their pods running.
pub(crate) fn is_served_when_cut_off(user: &str) -> bool {
    user == users::ADMIN || user.starts_with("system:")
}

impl Credential {
    pub(crate) fn new(certificate: Option<ClientCertificate>, session: Option<String>) -> Self {
        let user = certificate.as_ref().map(|certificate| &*certificate.user);

        Self {
            user_revocation: user.map(user_revocation_name).unwrap_or_default(),
            certificate,
            session,
        }
    }

    pub(crate) fn is_revoked(&self, view: &View) -> bool {
        if let Some(session) = &self.session
            && view.find(REVOCATIONS, "", session).is_some()
        {
            return true;
        }

        self.certificate
            .as_ref()
            .is_some_and(|certificate| is_revoked_with(view, certificate, &self.user_revocation))
    }

    /// Whether only a server that knows the latest revocations may accept it.
    pub(crate) fn needs_current_state(&self) -> bool {
        self.certificate
            .as_ref()
            .is_some_and(|certificate| !is_served_when_cut_off(&certificate.user))
    }
}

fn is_revoked_with(view: &View, certificate: &ClientCertificate, user_revocation: &str) -> bool {
    if view.find(REVOCATIONS, "", &certificate.id).is_some() {
        return true;
    }

    let Some(of_user) = view.find(REVOCATIONS, "", user_revocation) else {
        return false;
    };

    match find_certificate(view, &certificate.id).and_then(|record| record.issuance) {
        Some(issuance) => issuance.follows.as_deref() != Some(&*of_user.object.uid),
        None => read::<Revocation>(of_user).is_none_or(|revocation| certificate.from <= revocation.time),
    }
}

/// The name of the revocation of a user. Those of certificates and sessions have their ids as names.
pub(crate) fn user_revocation_name(user: &str) -> String {
    format!("user-{}", digest(user))
}

/// The uid of the revocation of a user, if it was written at or before a revision.
pub(crate) fn revocation_in_force(view: &View, user: &str, at: Revision) -> Option<String> {
    let entry = view.find(REVOCATIONS, "", &user_revocation_name(user))?;
    (entry.revision <= at).then(|| entry.object.uid.to_string())
}

pub(crate) fn find_certificate(view: &View, id: &str) -> Option<CertificateRecord> {
    read_certificate(view.find(CREDENTIALS, "", id)?)
}

pub(crate) fn certificates_of(view: &View, user: &str) -> Vec<CertificateRecord> {
    view.by_attribute(CREDENTIALS, USER, user)
        .filter_map(|entry| read_certificate(entry))
        .collect()
}

/// The revision up to which a server has confirmed the revocations.
pub(crate) fn confirmed_by(view: &View, member: u64) -> Revision {
    let Some(entry) = view.find(CREDENTIALS, "", &confirmation_name(member)) else {
        return Revision::ZERO;
    };

    match read(entry) {
        // The record may be restored from a state with other revisions.
        Some(CredentialRecord::Confirmation { revision, .. }) => Revision(revision).min(entry.revision),
        _ => Revision::ZERO,
    }
}

/// The content of a record; `None` if it is malformed.
pub(crate) fn read<T: DeserializeOwned>(entry: &Entry) -> Option<T> {
    let bytes = crate::stored::plain(&entry.object, None).ok()?;
    let record: StoredRecord<T> = serde_json::from_slice(&bytes).ok()?;
    Some(record.spec)
}

fn read_certificate(entry: &Entry) -> Option<CertificateRecord> {
    match read(entry)? {
        CredentialRecord::Certificate(record) => Some(record),
        CredentialRecord::Grant(_) | CredentialRecord::Confirmation { .. } => None,
    }
}

impl CredentialRecord {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Certificate(record) => record.certificate.id.clone(),
            Self::Grant(grant) => format!("grant-{}", digest(&format!("{} {}", grant.uid, grant.author))),
            Self::Confirmation { member, .. } => confirmation_name(*member),
        }
    }

    /// This record with what an earlier one of the same name knows. The issuance of a certificate never changes.
    pub(crate) fn merged_with(mut self, earlier: Self) -> Self {
        match (&mut self, earlier) {
            (Self::Certificate(new), Self::Certificate(old)) => {
                new.issuance = old.issuance.or(new.issuance.take());
                new.last_use = new.last_use.max(old.last_use);
            }
            (Self::Grant(new), Self::Grant(old)) => new.expires = new.expires.max(old.expires),
            _ => {}
        }

        self
    }

    pub(crate) fn to_object(&self) -> StoredObject {
        let mut attributes = Vec::new();

        match self {
            Self::Certificate(record) => {
                let requester = record
                    .issuance
                    .as_ref()
                    .and_then(|issuance| issuance.requester.as_deref());
                attributes.extend(requester.map(|requester| (AUTHOR, requester)));
                attributes.push((USER, &record.certificate.user));
            }
            Self::Grant(grant) => attributes.push((AUTHOR, &grant.author)),
            Self::Confirmation { .. } => {}
        }

        let name = self.name();
        object(Key::new(CREDENTIALS, "", &*name), &name, self, &attributes)
    }
}

impl GrantRecord {
    /// Whether it still gives access. The tokens of a service account end with the account.
    pub(crate) fn is_in_force(&self, view: &View, now: Timestamp) -> bool {
        let found = view.find(&self.resource, &self.namespace, &self.name);
        found.is_some_and(|entry| *entry.object.uid == *self.uid) && self.expires.is_none_or(|end| now < end)
    }
}

impl Revocation {
    /// `uid` is new for each revocation, so that a second one also ends the certificates that follow the first.
    pub(crate) fn to_object(&self, name: &str, uid: &str) -> StoredObject {
        object(Key::new(REVOCATIONS, "", name), uid, self, &[])
    }
}

fn object(key: Key, uid: &str, spec: &impl Serialize, attributes: &[(&str, &str)]) -> StoredObject {
    const START: &str = r#"{"metadata":"#;

    let metadata = serde_json::json!({"name": &*key.name, "uid": uid}).to_string();
    let spec = serde_json::to_string(spec).expect("texts and numbers");
    let offset = |length: usize| u32::try_from(START.len() + length).expect("names are short");

    StoredObject {
        uid: uid.into(),
        version: "v1".into(),
        sealing: None,
        labels: Vec::new(),
        attributes: attributes
            .iter()
            .map(|(name, value)| (Arc::from(*name), Arc::from(*value)))
            .collect(),
        owners: Vec::new(),
        metadata: offset(0)..offset(metadata.len()),
        revision_at: offset(1),
        bytes: Bytes::from(format!(r#"{START}{metadata},"spec":{spec}}}"#)).into(),
        key,
    }
}

fn confirmation_name(member: u64) -> String {
    format!("server-{member}")
}

/// Users can have any name, and the names of objects cannot.
fn digest(text: &str) -> String {
    Sha256::digest(text)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}
