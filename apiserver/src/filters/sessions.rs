//! The sign-in to the web page. A client exchanges its credential for a code that works once, and the page exchanges the code
//! for the token of a session. The token stands for the original credential, which is checked again with every request, so a
//! session ends with it. A client certificate is not shown again; the session ends when it expires or is revoked.
//!
//! Codes and tokens contain their session, encrypted with a key that is derived from the key of service account tokens. Every
//! server behind a load balancer therefore accepts them, also without a quorum.

use crate::credentials::Credential;
use crate::filters::authentication::TransportIdentity;
use crate::filters::parties::party;
use access::UserInfo;
use access::authn::{self, BearerCredential, ClientCertificate};
use access::seal::{AssociatedData, Keyring, OsRandom, SecureRandom as _};
use access::tokens::ServiceAccountSigner;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue, UPGRADE};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Tells the token of a session from other tokens.
const PREFIX: &str = "kontiki-ui.";
pub(crate) const CODE_LIFE: SignedDuration = SignedDuration::from_mins(5);
const SESSION_LIFE: SignedDuration = SignedDuration::from_hours(8);
/// Number of sessions that one user, one party, and all users can begin on a server within the life of a session.
const OF_USER_MAX: usize = 100;
const OF_PARTY_MAX: usize = 1000;
const SESSIONS_MAX: usize = 16_384;
/// Number of sessions that a party can begin however many the others have.
const OF_PARTY_MIN: usize = 10;

/// Neither can be used as the other.
const CODE: AssociatedData<'_> = AssociatedData {
    resource: "code",
    namespace: "",
    name: "",
    uid: "",
};

const TOKEN: AssociatedData<'_> = AssociatedData {
    resource: "token",
    ..CODE
};

pub(crate) struct WebSessions {
    signer: ServiceAccountSigner,
    /// The number of authorities that the cluster has retired.
    retired: AtomicUsize,
    known: Mutex<KnownSessions>,
}

/// The sessions that have begun or ended on this server.
#[derive(Default)]
struct KnownSessions {
    /// By party and id.
    parties: HashMap<String, HashMap<String, SessionState>>,
    count: usize,
    /// When the sessions that have ended were last removed.
    swept: Timestamp,
}

struct SessionState {
    user: String,
    ends: Timestamp,
    status: SessionStatus,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionStatus {
    Active,
    SignedOut,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct WebSession {
    pub(crate) id: String,
    pub(crate) user: UserInfo,
    /// The token with which the user has signed in, as a header; `None` for a client certificate.
    authorization: Option<String>,
    pub(crate) ends: Timestamp,
    /// When the client certificate of the sign-in expires.
    #[serde(default)]
    expiry: Option<Timestamp>,
    #[serde(default)]
    certificate: Option<ClientCertificate>,
    pub(crate) may_edit: bool,
}

impl WebSession {
    /// What ends the session when it is revoked.
    pub(crate) fn credential(&self) -> Credential {
        let mut certificate = self.certificate.clone();

        // Upgrade from 0.5.0: its sessions do not describe their certificate, but end with the revocation of their user.
        if certificate.is_none() && self.authorization.is_none() && self.expiry.is_some() {
            certificate = Some(ClientCertificate {
                user: self.user.name.clone(),
                ..ClientCertificate::default()
            });
        }

        Credential::new(certificate, Some(self.id.clone()))
    }
}

/// Why a code begins no session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SignInError {
    Invalid,
    TooMany,
}

impl WebSessions {
    pub(crate) fn new(signer: ServiceAccountSigner) -> Self {
        Self {
            signer,
            retired: AtomicUsize::new(0),
            known: Mutex::default(),
        }
    }

    /// Returns a new code for the sender of a request; `None` while the server has no key. `token` is `None` for a client
    /// certificate.
    pub(crate) fn code(
        &self,
        user: &UserInfo,
        token: Option<&str>,
        certificate: Option<ClientCertificate>,
        now: Timestamp,
    ) -> Option<String> {
        let expiry = certificate.as_ref().map(|certificate| certificate.expires);
        let mut id = [0; 16];
        OsRandom.fill(&mut id);

        let session = WebSession {
            id: format!("{:032x}", u128::from_be_bytes(id)),
            user: user.clone(),
            authorization: token.map(|token| format!("Bearer {token}")),
            ends: until(now + CODE_LIFE, expiry),
            expiry,
            certificate,
            may_edit: false,
        };

        self.sealed(CODE, &session)
    }

    /// Uses up a code on this server.
    pub(crate) fn begin(&self, code: &[u8], now: Timestamp) -> Result<WebSession, SignInError> {
        let coded = self.opened(CODE, code, now).ok_or(SignInError::Invalid)?;

        let session = WebSession {
            ends: until(now + SESSION_LIFE, coded.expiry),
            ..coded
        };

        let mut known = self.known();
        known.sweep(now);

        if known.get(&session).is_some() {
            return Err(SignInError::Invalid);
        }

        if !known.has_room(&session.user) {
            return Err(SignInError::TooMany);
        }

        known.insert(&session, SessionStatus::Active, now);
        Ok(session)
    }

    /// The token of a session that [`Self::begin`] or [`Self::resume`] has returned.
    pub(crate) fn token(&self, session: &WebSession) -> String {
        let sealed = self
            .sealed(TOKEN, session)
            .expect("the key has opened the session");

        format!("{PREFIX}{sealed}")
    }

    /// If a request has the token of a session, replaces it with the credential of that session.
    pub(crate) fn resume(
        &self,
        caller: &mut TransportIdentity,
        headers: &mut HeaderMap,
        now: Timestamp,
    ) -> Option<Arc<WebSession>> {
        // Other tokens are long, so they are not read here.
        let is_own = |value: &HeaderValue| {
            let token = value.as_bytes().trim_ascii_start().get("Bearer ".len()..);
            token.is_some_and(|token| token.starts_with(PREFIX.as_bytes()))
        };

        if !headers.get(AUTHORIZATION).is_some_and(is_own) && !headers.contains_key(UPGRADE) {
            return None;
        }

        let Ok(BearerCredential::Token(token)) = authn::bearer(headers) else {
            return None;
        };

        let session = self.opened(TOKEN, token.strip_prefix(PREFIX)?.as_bytes(), now)?;

        if let Some(known) = self.known().get(&session)
            && known.status == SessionStatus::SignedOut
        {
            return None;
        }

        let original = match &session.authorization {
            Some(header) => Some(HeaderValue::from_str(header).ok()?),
            None => None,
        };

        authn::strip(headers);

        *caller = match original {
            Some(original) => {
                headers.insert(AUTHORIZATION, original);
                TransportIdentity::Unknown
            }
            None => TransportIdentity::Known(Arc::new(session.user.clone())),
        };

        Some(Arc::new(session))
    }

    /// Refuses the tokens of a session on this server.
    pub(crate) fn end(&self, session: &WebSession, now: Timestamp) {
        self.known().insert(session, SessionStatus::SignedOut, now);
    }

    /// Ends all sessions if the number has changed, because some may have begun with a certificate of a retired authority.
    pub(crate) fn set_retired(&self, authorities: usize) {
        self.retired.store(authorities, Ordering::Relaxed);
    }

    fn key(&self) -> Option<Keyring> {
        let purpose = match self.retired.load(Ordering::Relaxed) {
            0 => "kontiki web session".to_owned(),
            retired => format!("kontiki web session {retired}"),
        };

        let signing_key = self.signer.key()?.to_pem().ok()?;
        Some(Keyring::derived(signing_key.as_bytes(), &purpose))
    }

    fn sealed(&self, purpose: AssociatedData<'_>, session: &WebSession) -> Option<String> {
        let plain = serde_json::to_vec(session).expect("texts and numbers");
        let sealed = self.key()?.seal(purpose, &plain, &mut OsRandom);
        Some(URL_SAFE_NO_PAD.encode(sealed))
    }

    fn opened(&self, purpose: AssociatedData<'_>, text: &[u8], now: Timestamp) -> Option<WebSession> {
        let keyring = self.key()?;
        let sealed = URL_SAFE_NO_PAD.decode(text).ok()?;
        let plain = keyring.open(purpose, &sealed).ok()?;
        let session: WebSession = serde_json::from_slice(&plain).ok()?;

        if session.ends <= now {
            return None;
        }

        Some(session)
    }

    fn known(&self) -> MutexGuard<'_, KnownSessions> {
        self.known.lock().expect("no panic while the lock is held")
    }
}

/// The end of a code or session, which does not outlast its certificate.
pub(crate) fn until(ends: Timestamp, expiry: Option<Timestamp>) -> Timestamp {
    expiry.map_or(ends, |expiry| expiry.min(ends))
}

impl KnownSessions {
    fn get(&self, session: &WebSession) -> Option<&SessionState> {
        self.parties.get(party(&session.user))?.get(&session.id)
    }

    fn has_room(&self, user: &UserInfo) -> bool {
        let Some(own) = self.parties.get(party(user)) else {
            return true;
        };

        let of_party_max = if self.count < SESSIONS_MAX {
            OF_PARTY_MAX
        } else {
            OF_PARTY_MIN
        };

        own.len() < of_party_max && own.values().filter(|known| known.user == user.name).count() < OF_USER_MAX
    }

    fn insert(&mut self, session: &WebSession, status: SessionStatus, now: Timestamp) {
        self.sweep(now);

        let state = SessionState {
            user: session.user.name.clone(),
            ends: session.ends,
            status,
        };

        let own = self.parties.entry(party(&session.user).to_owned()).or_default();
        let previous = own.insert(session.id.clone(), state);

        if previous.is_none() {
            self.count += 1;
        }
    }

    /// Removes the sessions that have ended, once a minute at most.
    fn sweep(&mut self, now: Timestamp) {
        if now.duration_since(self.swept).abs() < SignedDuration::from_mins(1) {
            return;
        }

        for own in self.parties.values_mut() {
            own.retain(|_, known| known.ends > now);
        }

        self.parties.retain(|_, own| !own.is_empty());
        self.count = self.parties.values().map(HashMap::len).sum();
        self.swept = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_work_once_on_any_server_of_the_cluster_and_everything_ends() {
        let signer = || ServiceAccountSigner::with_key(access::tokens::TokenSigningKey::generate().unwrap());
        let shared = signer();
        let start = Timestamp::UNIX_EPOCH;
        let [first, second, stranger] = [shared.clone(), shared, signer()].map(WebSessions::new);

        let code = || {
            first
                .code(&UserInfo::authenticated("ann", &[]), None, None, start)
                .unwrap()
        };

        let refusal = |server: &WebSessions, code: &str, now| server.begin(code.as_bytes(), now).err();

        assert_eq!(
            refusal(&second, &code(), start + CODE_LIFE),
            Some(SignInError::Invalid)
        );

        assert_eq!(refusal(&stranger, &code(), start), Some(SignInError::Invalid));
        let once = code();
        let session = second.begin(once.as_bytes(), start).unwrap();
        let token = second.token(&session);
        assert_eq!(refusal(&second, &once, start), Some(SignInError::Invalid));

        assert_eq!(
            refusal(&first, &token[PREFIX.len()..], start),
            Some(SignInError::Invalid),
            "a session renews itself"
        );

        let resumes = |token: &str, now| {
            let mut headers =
                HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {token}").parse().unwrap())]);

            first
                .resume(&mut TransportIdentity::Unknown, &mut headers, now)
                .is_some()
        };

        assert!(resumes(&token, start));
        assert!(!resumes(&token, start + SESSION_LIFE) && !resumes(&format!("{PREFIX}{}", code()), start));
        let expiry = start + SignedDuration::from_mins(1);

        let certificate = ClientCertificate {
            expires: expiry,
            ..ClientCertificate::default()
        };

        let short = first
            .code(
                &UserInfo::authenticated("bob", &[]),
                None,
                Some(certificate),
                start,
            )
            .unwrap();

        assert_eq!(refusal(&second, &short, expiry), Some(SignInError::Invalid));
        let short = second.token(&second.begin(short.as_bytes(), start).unwrap());
        assert_eq!([start, expiry].map(|now| resumes(&short, now)), [true, false]);
        first.end(&session, start);
        assert!(!resumes(&token, start));

        (1..OF_USER_MAX).for_each(|_| assert_eq!(refusal(&second, &code(), start), None));
        assert_eq!(refusal(&second, &code(), start), Some(SignInError::TooMany));
    }

    /// The accounts of one namespace filled the table, and no administrator could sign in for eight hours.
    #[test]
    fn no_party_keeps_another_from_signing_in() {
        let mut known = KnownSessions::default();
        let now = Timestamp::UNIX_EPOCH;

        let mut begin = |name: String, id: usize| {
            let user = UserInfo::authenticated(&name, &[]);
            let ends = now + SESSION_LIFE;

            let session = WebSession {
                id: id.to_string(),
                user,
                authorization: None,
                ends,
                expiry: None,
                certificate: None,
                may_edit: false,
            };

            known
                .has_room(&session.user)
                .then(|| known.insert(&session, SessionStatus::Active, now))
                .is_some()
        };

        let mut fill = |namespace: usize| {
            (0..)
                .take_while(|number| begin(format!("system:serviceaccount:n{namespace}:a{number}"), *number))
                .count()
        };

        let counts: Vec<usize> = (0..19).map(&mut fill).collect();
        assert_eq!([counts[0], counts[18]], [OF_PARTY_MAX, OF_PARTY_MIN]);
        assert!(begin("admin".to_owned(), 0));
    }
}
