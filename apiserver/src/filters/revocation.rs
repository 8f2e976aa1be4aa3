//! Refuses revoked credentials, and closes the connections that have shown them.
//!
//! Each request is checked against the state of this server, which takes two lookups. That state may be old, so the certificate of
//! a user is accepted only within [`LEASE`] after the server began a linearizable read. A revocation therefore holds on a server
//! that is cut off when that time has passed.

use crate::credentials::{self, CertificateRecord, Credential, CredentialRecord};
use crate::resources::status::{ApiError, ApiResult};
use access::authn::ClientCertificate;
use api_objects::credentials::REVIEW_VALID;
use jiff::{SignedDuration, Timestamp};
use listener::{TrackedConnection, WeakConnection};
use parking_lot::Mutex;
use raft_store::{MemberInfo, Store};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Longer than an election, so that a change of the leader ends no stream.
pub(crate) const LEASE: Duration = Duration::from_secs(8);
/// A request renews a lease that has less time left, so that its connection is not closed before the next renewal.
const LEASE_LEFT_MIN: Duration = Duration::from_secs(5);
/// The last use of a certificate is written to the store at this interval.
pub(crate) const USE_PRECISION: SignedDuration = SignedDuration::from_mins(10);
/// Number of records that wait to be written. A certificate that finds no room is noted again with a later use.
const UNWRITTEN_MAX: usize = 4096;
/// Number of certificates that are remembered from the reviews of nodes. With more, every revocation waits for the nodes.
const REVIEWED_MAX: usize = 1024;
/// Time in which a client receives the response to the revocation of its own credential.
const LAST_RESPONSE_MAX: Duration = Duration::from_secs(1);

/// What a server knows in memory about the credentials of its clients.
pub(crate) struct RevocationGate {
    store: Store,
    lease_end: Mutex<Option<Instant>>,
    shown: Mutex<Vec<ShownCredential>>,
    reviewed: Mutex<ReviewedCertificates>,
    /// By name.
    unwritten: Mutex<BTreeMap<String, CredentialRecord>>,
    /// Wakes the task that writes these records.
    pub(crate) noted: Notify,
    /// Wakes the task that renews the lease.
    pub(crate) lease_needed: Notify,
    /// The certificate in the kubeconfig that this server writes.
    pub(crate) administrator: watch::Sender<Option<ClientCertificate>>,
}

/// The credentials of one connection.
pub(crate) struct ConnectionCredentials {
    connection: WeakConnection,
    /// Its client certificate, if that names a user.
    pub(crate) certificate: Option<Arc<Credential>>,
    is_certificate_shown: AtomicBool,
    sessions: Mutex<HashSet<String>>,
    /// The number of its requests that are revoking something, and must get their responses. A request that has revoked a
    /// credential of this connection keeps counting, because its response is written after it has ended.
    revoking: Mutex<usize>,
}

/// Keeps a connection open although its credential is revoked, until shortly after this is dropped.
pub(crate) struct SparedConnection<'a> {
    gate: &'a RevocationGate,
    credentials: &'a Arc<ConnectionCredentials>,
}

/// A credential that was accepted on a connection.
#[derive(Clone)]
struct ShownCredential {
    credential: Arc<Credential>,
    on: Arc<ConnectionCredentials>,
}

/// The certificates that node agents accept because of a review by this server.
struct ReviewedCertificates {
    /// By id, with the time until which the review is valid.
    known: HashMap<String, (ClientCertificate, Instant)>,
    /// The same time for those that found no room, or are from before the start.
    others: Option<Instant>,
}

impl ConnectionCredentials {
    pub(crate) fn new(connection: &TrackedConnection, certificate: Option<ClientCertificate>) -> Self {
        Self {
            connection: connection.downgrade(),
            certificate: certificate.map(|certificate| Arc::new(Credential::new(Some(certificate), None))),
            is_certificate_shown: AtomicBool::new(false),
            sessions: Mutex::default(),
            revoking: Mutex::new(0),
        }
    }

    /// Whether the connection shows a credential for the first time.
    fn is_new(&self, credential: &Credential) -> bool {
        match &credential.session {
            Some(session) => self.sessions.lock().insert(session.clone()),
            None => !self.is_certificate_shown.swap(true, Ordering::AcqRel),
        }
    }

    fn is_open(&self) -> bool {
        self.connection.upgrade().is_some()
    }

    fn close(&self) {
        if let Some(connection) = self.connection.upgrade() {
            connection.close();
        }
    }
}

impl RevocationGate {
    pub(crate) fn new(store: Store) -> Self {
        // Nodes may still rely on the reviews of the previous process.
        let reviewed = ReviewedCertificates {
            known: HashMap::new(),
            others: store.identity().map(|_| Instant::now() + REVIEW_VALID),
        };

        Self {
            store,
            lease_end: Mutex::default(),
            shown: Mutex::default(),
            reviewed: Mutex::new(reviewed),
            unwritten: Mutex::default(),
            noted: Notify::new(),
            lease_needed: Notify::new(),
            administrator: watch::Sender::new(None),
        }
    }

    /// Fails if a credential is revoked, or if this server cannot know that.
    pub(crate) async fn check(&self, credential: &Credential) -> ApiResult<()> {
        let is_current = if credential.needs_current_state() {
            self.lease_left() >= LEASE_LEFT_MIN
        } else {
            self.has_caught_up()
        };

        if is_current && !credential.is_revoked(&self.store.view()) {
            return Ok(());
        }

        // A new certificate of a revoked user looks revoked until its record has arrived here.
        Box::pin(self.renew_lease()).await;

        if credential.is_revoked(&self.store.view()) {
            return Err(ApiError::Unauthorized);
        }

        if self.is_catching_up() || (credential.needs_current_state() && self.lease_left().is_zero()) {
            return Err(ApiError::NoLeader);
        }

        Ok(())
    }

    /// Whether this process has had a current state at least once.
    fn has_caught_up(&self) -> bool {
        self.lease_end.lock().is_some()
    }

    /// Whether this server may lack revocations that have not waited for it, because it has joined after them.
    fn is_catching_up(&self) -> bool {
        let is_joining = |own: MemberInfo| !self.store.servers().iter().any(|member| member.id == own.id);

        !self.has_caught_up()
            && (self.store.in_contact(LEASE) || self.store.own_member().is_some_and(is_joining))
    }

    /// Lets a later revocation of a credential close its connection. Fails if one has arrived since the last check.
    pub(crate) fn follow(
        &self,
        credential: &Arc<Credential>,
        on: &Arc<ConnectionCredentials>,
        now: Timestamp,
    ) -> ApiResult<()> {
        if !on.is_new(credential) {
            return Ok(());
        }

        {
            let mut shown = self.shown.lock();

            // The list grows only if it is full of open connections.
            if shown.len() == shown.capacity() {
                shown.retain(|shown| shown.on.is_open());
                let open = shown.len();
                shown.reserve(open);
            }

            shown.push(ShownCredential {
                credential: credential.clone(),
                on: on.clone(),
            });
        }

        if credential.is_revoked(&self.store.view()) {
            return Err(ApiError::Unauthorized);
        }

        if credential.needs_current_state() {
            self.lease_needed.notify_one();
        }

        self.note_use(credential, now);
        Ok(())
    }

    /// As [`Self::check`] for a certificate that the client of a node agent has shown.
    pub(crate) async fn review(&self, certificate: ClientCertificate) -> ApiResult<()> {
        self.reviewed.lock().insert(certificate.clone());
        self.check(&Credential::new(Some(certificate), None)).await
    }

    /// Until when a node agent may still serve a certificate that is now revoked.
    pub(crate) fn reviews_end(&self) -> Option<Instant> {
        let view = self.store.view();
        let reviewed = self.reviewed.lock();

        reviewed
            .known
            .values()
            .filter(|(certificate, _)| credentials::is_revoked(&view, certificate))
            .map(|(_, end)| *end)
            .chain(reviewed.others)
            .max()
    }

    /// Closes the connections that have shown a credential which is revoked now.
    pub(crate) fn close_revoked(&self) {
        let view = self.store.view();

        for shown in self.open() {
            if shown.credential.is_revoked(&view) && *shown.on.revoking.lock() == 0 {
                shown.on.close();
            }
        }
    }

    /// Keeps the connection of a request that revokes open for its response.
    pub(crate) fn spare<'a>(&'a self, credentials: &'a Arc<ConnectionCredentials>) -> SparedConnection<'a> {
        *credentials.revoking.lock() += 1;

        SparedConnection {
            gate: self,
            credentials,
        }
    }

    /// Catches up with the leader, if there is one.
    pub(crate) async fn renew_lease(&self) {
        let began = Instant::now();

        if self.store.in_contact(LEASE) && self.store.linearizable().await.is_ok() {
            let mut end = self.lease_end.lock();
            *end = (*end).max(Some(began + LEASE));
        }
    }

    pub(crate) fn lease_left(&self) -> Duration {
        let end = *self.lease_end.lock();
        end.map_or(Duration::ZERO, |end| {
            end.saturating_duration_since(Instant::now())
        })
    }

    /// Whether a connection is open that must end with the lease.
    pub(crate) fn needs_lease(&self) -> bool {
        self.shown
            .lock()
            .iter()
            .any(|shown| shown.credential.needs_current_state() && shown.on.is_open())
    }

    /// Closes the connections that must end with the lease.
    pub(crate) fn close_leased(&self) {
        for shown in self.open() {
            if shown.credential.needs_current_state() {
                shown.on.close();
            }
        }
    }

    /// Counts each open connection as a use of its certificate.
    pub(crate) fn note_open(&self, now: Timestamp) {
        for shown in self.open() {
            self.note_use(&shown.credential, now);
        }
    }

    /// Keeps a record until it is written.
    pub(crate) fn note(&self, mut record: CredentialRecord) {
        let name = record.name();
        let mut unwritten = self.unwritten.lock();

        if let Some(earlier) = unwritten.remove(&name) {
            record = record.merged_with(earlier);
        }

        if unwritten.len() < UNWRITTEN_MAX {
            unwritten.insert(name, record);
            self.noted.notify_one();
        }
    }

    /// The records that are not written yet.
    pub(crate) fn unwritten(&self) -> Vec<CredentialRecord> {
        self.unwritten.lock().values().cloned().collect()
    }

    /// Forgets a record that is written, unless it has changed since.
    pub(crate) fn forget(&self, written: &CredentialRecord) {
        let name = written.name();
        let mut unwritten = self.unwritten.lock();

        if unwritten.get(&name) == Some(written) {
            unwritten.remove(&name);
        }
    }

    fn note_use(&self, credential: &Credential, now: Timestamp) {
        // Upgrade from 0.5.0: its sessions do not have the id of their certificate.
        let Some(certificate) = credential
            .certificate
            .as_ref()
            .filter(|known| !known.id.is_empty())
        else {
            return;
        };

        let record = credentials::find_certificate(&self.store.view(), &certificate.id);
        let last_use = record.and_then(|record| record.last_use);

        if last_use.is_none_or(|last_use| now.duration_since(last_use) >= USE_PRECISION) {
            self.note(CredentialRecord::Certificate(CertificateRecord {
                certificate: certificate.clone(),
                issuance: None,
                last_use: Some(now),
            }));
        }
    }

    /// A copy, so that new connections do not wait while all others are checked.
    fn open(&self) -> Vec<ShownCredential> {
        let mut shown = self.shown.lock();
        shown.retain(|shown| shown.on.is_open());
        shown.clone()
    }
}

impl Drop for SparedConnection<'_> {
    fn drop(&mut self) {
        // While this is locked, a revocation that the view lacks cannot pass over the connection.
        let mut revoking = self.credentials.revoking.lock();
        let view = self.gate.store.view();

        let is_revoked = self
            .gate
            .open()
            .iter()
            .any(|shown| Arc::ptr_eq(&shown.on, self.credentials) && shown.credential.is_revoked(&view));

        if !is_revoked {
            *revoking -= 1;
        } else if let Some(connection) = self.credentials.connection.upgrade() {
            // A browser would load the next page on this connection, and lose some of its files.
            connection.drain(LAST_RESPONSE_MAX);
        }
    }
}

impl ReviewedCertificates {
    fn insert(&mut self, certificate: ClientCertificate) {
        let now = Instant::now();
        self.known.retain(|_, (_, end)| now < *end);

        if self.known.len() < REVIEWED_MAX || self.known.contains_key(&certificate.id) {
            self.known
                .insert(certificate.id.clone(), (certificate, now + REVIEW_VALID));
        } else {
            self.others = Some(now + REVIEW_VALID);
        }
    }
}
