//! Checks the token of a server or a witness that joins. A token from `kontiki token create` opens only the endpoint of its role,
//! and each answer with keys or a certificate counts as a use.

use std::path::PathBuf;
use std::time::Duration;

use access::UserInfo;
use access::pki::JoinToken;
use apiserver::{FailureStatus, JOIN_TOKEN_USER, JoinRequest, JoinResponse, ServerRules, failure_status};
use command::failure::{Failure, FailureCode};
use json_tree::json;
use parking_lot::Mutex;
use raft_store::Store;
use tokio::time::Instant;

use super::{enrolment, join, wire};
use crate::invitation::InvitationUse;
use crate::server_token::AcceptedToken;

/// The users that logs name for a token from `kontiki token create`, followed by its public id.
const SERVER_USER: &str = "kontiki:server-token:";
const WITNESS_USER: &str = "kontiki:witness-token:";
/// Any client can send an unknown token, so the server logs one at this interval. The audit log has all of them.
const REFUSAL_LOGGED_EVERY: Duration = Duration::from_secs(10);

pub(super) struct JoinGate {
    token: AcceptedToken,
    /// The data directory of the server.
    dir: PathBuf,
    store: Store,
    rules: ServerRules,
    /// When the last unknown token was logged.
    refusal_logged: Mutex<Option<Instant>>,
}

impl JoinGate {
    pub(super) fn new(token: AcceptedToken, dir: PathBuf, store: Store, rules: ServerRules) -> Self {
        Self {
            token,
            dir,
            store,
            rules,
            refusal_logged: Mutex::default(),
        }
    }

    pub(super) async fn respond(&self, request: JoinRequest) -> JoinResponse {
        // A host with the join token would have all keys, so that token does not add a witness.
        if self.token.is(&request.token) && !request.is_witness {
            return self.with_join_token(&request);
        }

        match JoinToken::parse(&request.token) {
            Some(token) if token.is_for_witness() == request.is_witness => {
                self.invited(token, &request).await
            }
            _ => self.unknown(&request),
        }
    }

    fn with_join_token(&self, request: &JoinRequest) -> JoinResponse {
        let bundle = join::answer(&self.dir, &self.store, self.rules.digests(), &request.query);

        if bundle.is_ok() && request.query != join::WITHOUT_KEYS {
            let from = request.peer.map(tracing::field::display);
            tracing::info!(from, token = %JOIN_TOKEN_USER, "sent the keys of the cluster to a client with the join token");
        }

        JoinResponse {
            result: bundle.map_err(|failure| wire::status_of(&failure)),
            user: Some(UserInfo::authenticated(JOIN_TOKEN_USER, &[])),
        }
    }

    async fn invited(&self, token: JoinToken, request: &JoinRequest) -> JoinResponse {
        let content = if request.is_witness {
            enrolment::answer(&self.dir, &self.store, &request.query).map(|answer| json!(answer))
        } else {
            join::answer(&self.dir, &self.store, self.rules.digests(), "")
        };

        let content = match content {
            Ok(content) => content,
            // The token is not checked yet, so the client learns no details.
            Err(failure) if failure.code() == FailureCode::Unavailable as u8 => {
                return failed(&Failure::new(FailureCode::Unavailable, "not ready yet"));
            }
            Err(failure) => return failed(&failure),
        };

        let (user, noun, sent) = if request.is_witness {
            (WITNESS_USER, "witness", "a peer certificate")
        } else {
            (SERVER_USER, "server", "the keys of the cluster")
        };

        let from = request.peer.map(tracing::field::display);
        let user = format!("{user}{}", token.id());
        let claimant = request.is_witness.then(|| enrolment::claimant(&request.query));

        let result = match self.token.redeem(token, claimant, &self.dir).await {
            Ok(InvitationUse::Counted { used, uses }) => {
                tracing::info!(from, token = %user, used, uses, "sent {sent} to a {noun} that joins");
                Ok(content)
            }
            Ok(InvitationUse::Ended(why)) => {
                tracing::warn!(from, token = %user, why, "refused a {noun} that asked to join");
                Err(unauthorized())
            }
            Ok(InvitationUse::Unknown) => return self.unknown(request),
            Err(why) => {
                return failed(&Failure::new(FailureCode::Unavailable, "cannot check the token").why(why));
            }
        };

        JoinResponse {
            result,
            user: Some(UserInfo::authenticated(&user, &[])),
        }
    }

    fn unknown(&self, request: &JoinRequest) -> JoinResponse {
        let mut logged = self.refusal_logged.lock();

        if logged.is_none_or(|at| at.elapsed() >= REFUSAL_LOGGED_EVERY) {
            *logged = Some(Instant::now());
            let from = request.peer.map(tracing::field::display);
            tracing::warn!(from, "refused a request with an unknown join token");
        }

        JoinResponse {
            result: Err(unauthorized()),
            user: None,
        }
    }
}

fn failed(failure: &Failure) -> JoinResponse {
    JoinResponse {
        result: Err(wire::status_of(failure)),
        user: None,
    }
}

fn unauthorized() -> FailureStatus {
    FailureStatus(failure_status(
        401,
        "Unauthorized",
        "the join token is not that of this cluster",
        None,
    ))
}
