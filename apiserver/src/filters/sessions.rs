//! The sign-in to the web page. A client exchanges its credential for a code that works once, and the page exchanges the code
//! for the token of a session. The token stands for the original credential, which is checked again with every request, so a
//! session ends with it. A client certificate is not shown again; the session ends when it expires.
//!
//! Codes and tokens contain their session, encrypted with a key that is derived from the key of service account tokens. Every
//! server behind a load balancer therefore accepts them, also without a quorum.

use crate::filters::authentication::Caller;
use access::UserInfo;
use access::authn::{self, Bearer};
use access::seal::{AssociatedData, Keyring, Random as _, SystemRandom};
use access::tokens::Signer;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Tells the token of a session from other tokens.
const PREFIX: &str = "kontiki-ui.";
pub(crate) const CODE_LIFE: SignedDuration = SignedDuration::from_mins(5);
const SESSION_LIFE: SignedDuration = SignedDuration::from_hours(8);
/// Number of sessions that one user, and all users, can begin on a server within the life of a session.
const OF_USER_MAX: usize = 100;
const SESSIONS_MAX: usize = 16_384;
/// Neither can be used as the other.
const CODE: AssociatedData<'_> = AssociatedData { resource: "code", namespace: "", name: "", uid: "" };
const TOKEN: AssociatedData<'_> = AssociatedData { resource: "token", ..CODE };

pub(crate) struct Sessions {
    signer: Signer,
    /// The number of authorities that the cluster has retired.
    retired: AtomicUsize,
    /// The sessions that have begun or ended on this server, by id.
    known: Mutex<HashMap<String, SessionState>>,
}

struct SessionState {
    user: String,
    ends: Timestamp,
    is_signed_out: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) id: String,
    pub(crate) user: UserInfo,
    /// The header with which the user has signed in; `None` for a client certificate.
    authorization: Option<String>,
    pub(crate) ends: Timestamp,
    /// When the client certificate of the sign-in expires.
    #[serde(default)]
    expiry: Option<Timestamp>,
    pub(crate) may_edit: bool,
}

/// Why a code begins no session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SignInError {
    Invalid,
    TooMany,
}

impl Sessions {
    pub(crate) fn new(signer: Signer) -> Self {
        Self { signer, retired: AtomicUsize::new(0), known: Mutex::default() }
    }

    /// Returns a new code for the sender of a request; `None` while the server has no key.
    pub(crate) fn code(
        &self,
        user: &UserInfo,
        headers: &HeaderMap,
        expiry: Option<Timestamp>,
        now: Timestamp,
    ) -> Option<String> {
        let mut id = [0; 16];
        SystemRandom.fill(&mut id);
        let session = Session {
            id: format!("{:032x}", u128::from_be_bytes(id)),
            user: user.clone(),
            authorization: headers
                .get(AUTHORIZATION)
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into()),
            ends: until(now + CODE_LIFE, expiry),
            expiry,
            may_edit: false,
        };
        self.sealed(CODE, &session)
    }

    /// Uses up a code on this server.
    pub(crate) fn begin(&self, code: &[u8], now: Timestamp) -> Result<Session, SignInError> {
        let coded = self.opened(CODE, code, now).ok_or(SignInError::Invalid)?;
        let session = Session { ends: until(now + SESSION_LIFE, coded.expiry), ..coded };
        let mut known = self.known();
        known.retain(|_, known| known.ends > now);
        if known.contains_key(&session.id) {
            return Err(SignInError::Invalid);
        }
        let own = known.values().filter(|known| known.user == session.user.name).count();
        if own >= OF_USER_MAX || known.len() >= SESSIONS_MAX {
            return Err(SignInError::TooMany);
        }
        known.insert(session.id.clone(), SessionState::of(&session, false));
        Ok(session)
    }

    /// The token of a session that [`Self::begin`] or [`Self::resume`] has returned.
    pub(crate) fn token(&self, session: &Session) -> String {
        format!("{PREFIX}{}", self.sealed(TOKEN, session).expect("the key has opened the session"))
    }

    /// If a request has the token of a session, replaces it with the credential of that session.
    pub(crate) fn resume(
        &self,
        caller: &mut Caller,
        headers: &mut HeaderMap,
        now: Timestamp,
    ) -> Option<Arc<Session>> {
        // A browser can add no header to the request for a WebSocket, and sends the token as a subprotocol.
        let of_socket = headers.contains_key(SEC_WEBSOCKET_PROTOCOL).then(|| authn::bearer(headers));
        let token = match &of_socket {
            Some(Ok(Bearer::Token(token))) => token.as_bytes(),
            _ => headers.get(AUTHORIZATION)?.as_bytes().strip_prefix(b"Bearer ")?,
        };
        let session = self.opened(TOKEN, token.strip_prefix(PREFIX.as_bytes())?, now)?;
        if self.known().get(&session.id).is_some_and(|known| known.is_signed_out) {
            return None;
        }
        authn::strip(headers);
        *caller = match &session.authorization {
            Some(original) => {
                headers.insert(AUTHORIZATION, HeaderValue::from_str(original).ok()?);
                Caller::Unknown
            }
            None => Caller::Known(Arc::new(session.user.clone())),
        };
        Some(Arc::new(session))
    }

    /// Refuses the tokens of a session on this server.
    pub(crate) fn end(&self, session: &Session, now: Timestamp) {
        let mut known = self.known();
        known.retain(|_, known| known.ends > now);
        known.insert(session.id.clone(), SessionState::of(session, true));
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
        Some(Keyring::derived(self.signer.key()?.to_pem().ok()?.as_bytes(), &purpose))
    }

    fn sealed(&self, bond: AssociatedData<'_>, session: &Session) -> Option<String> {
        let plain = serde_json::to_vec(session).expect("texts and numbers");
        Some(URL_SAFE_NO_PAD.encode(self.key()?.seal(bond, &plain, &mut SystemRandom)))
    }

    fn opened(&self, bond: AssociatedData<'_>, text: &[u8], now: Timestamp) -> Option<Session> {
        let plain = self.key()?.open(bond, &URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
        serde_json::from_slice(&plain).ok().filter(|session: &Session| session.ends > now)
    }

    fn known(&self) -> MutexGuard<'_, HashMap<String, SessionState>> {
        self.known.lock().expect("no panic while the lock is held")
    }
}

/// The end of a code or session, which does not outlast its certificate.
pub(crate) fn until(ends: Timestamp, expiry: Option<Timestamp>) -> Timestamp {
    expiry.map_or(ends, |expiry| expiry.min(ends))
}

impl SessionState {
    fn of(session: &Session, is_signed_out: bool) -> Self {
        Self { user: session.user.name.clone(), ends: session.ends, is_signed_out }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_work_once_on_any_server_of_the_cluster_and_everything_ends() {
        let signer = || Signer::with_key(access::tokens::Key::generate().unwrap());
        let (shared, start) = (signer(), Timestamp::UNIX_EPOCH);
        let [first, second, stranger] = [shared.clone(), shared, signer()].map(Sessions::new);
        let code =
            || first.code(&UserInfo::authenticated("ann", &[]), &HeaderMap::new(), None, start).unwrap();
        let refusal = |server: &Sessions, code: &str, now| server.begin(code.as_bytes(), now).err();
        assert_eq!(refusal(&second, &code(), start + CODE_LIFE), Some(SignInError::Invalid));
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
            first.resume(&mut Caller::Unknown, &mut headers, now).is_some()
        };
        assert!(resumes(&token, start));
        assert!(!resumes(&token, start + SESSION_LIFE) && !resumes(&format!("{PREFIX}{}", code()), start));
        let expiry = start + SignedDuration::from_mins(1);
        let short =
            first.code(&UserInfo::authenticated("bob", &[]), &HeaderMap::new(), Some(expiry), start).unwrap();
        assert_eq!(refusal(&second, &short, expiry), Some(SignInError::Invalid));
        let short = second.token(&second.begin(short.as_bytes(), start).unwrap());
        assert_eq!([start, expiry].map(|now| resumes(&short, now)), [true, false]);
        first.end(&session, start);
        assert!(!resumes(&token, start));

        (1..OF_USER_MAX).for_each(|_| assert_eq!(refusal(&second, &code(), start), None));
        assert_eq!(refusal(&second, &code(), start), Some(SignInError::TooMany));
    }
}
