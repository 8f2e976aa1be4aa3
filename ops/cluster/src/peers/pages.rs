//! The pages of a server for clients that present the cluster's join token. The token already grants full control of
//! the cluster, because a server that joins with it receives every key, so the pages hide nothing.
//!
//! The API server also passes on the requests of the cluster's administrators. They get every page but those for members that
//! join. A token from `kontiki token create` opens only the page of its role.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use access::UserInfo;
use access::authn::{self, BearerCredential};
use access::pki::JoinToken;
use apiserver::{AuthorizedRequest, OwnPageResponse, OwnPages};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::Method;
use kontiki_backup::restore::PendingRestore;
use kontiki_backup::schedule::BackupRunner;
use parking_lot::Mutex;
use raft_store::{MemberId, MembershipError, Store};
use tokio::time::Instant;

use super::contacts::PeerContacts;
use super::restore::{self, RestoreEndpoint};
use super::{enrolment, join, members, requests, upgrade};
use crate::invitation::InvitationUse;
use crate::keys::rotation::PendingKeyRequest;
use crate::server_token::{self, AcceptedToken};

/// The users that logs name for the join token and, followed by its public id, for a token from `kontiki token create`.
const JOIN_USER: &str = "kontiki:join-token";
const INVITED_USER: &str = "kontiki:server-token:";
const WITNESS_USER: &str = "kontiki:witness-token:";
/// Any client can send an unknown token, so the server logs one at this interval. The audit log has all of them.
const REFUSAL_LOGGED_EVERY: Duration = Duration::from_secs(10);

/// Computes the status of the cluster; `None` while the server starts or stops.
pub type StatusPage = Arc<dyn Fn() -> BoxFuture<'static, Option<json_tree::Value>> + Send + Sync>;

/// Builds the handler for all pages.
pub(super) fn pages(
    token: AcceptedToken,
    dir: PathBuf,
    backups: BackupRunner,
    keys: tokio::sync::mpsc::Sender<PendingKeyRequest>,
    restores: tokio::sync::mpsc::Sender<PendingRestore>,
    (contacts, status): (Arc<PeerContacts>, StatusPage),
) -> OwnPages {
    let pages = Arc::new(AdminPages {
        restores: RestoreEndpoint::new(dir.clone(), restores),
        token,
        dir,
        backups,
        keys,
        contacts,
        status,
        refusal_logged: Mutex::default(),
    });

    Arc::new(move |parts, peer, body| {
        let page = AdminPage::of(&parts.method, parts.uri.path())?;

        let shown = match authn::bearer(&parts.headers) {
            Ok(BearerCredential::Token(token)) => token,
            Ok(BearerCredential::None) | Err(_) => String::new(),
        };

        let is_authorized = parts.extensions.get::<AuthorizedRequest>().is_some();

        let is_ours = match page {
            AdminPage::Join | AdminPage::Witness => !is_authorized,
            // The API server has this page for its users.
            AdminPage::Status => !is_authorized && JoinToken::parse(&shown).is_some(),
            _ => is_authorized || JoinToken::parse(&shown).is_some(),
        };

        if !is_ours {
            return None;
        }

        let pages = pages.clone();
        let query = parts.uri.query().unwrap_or_default().to_owned();

        // The body is read only for a client that may restore. Any other one is refused below.
        if page == AdminPage::Restore && (is_authorized || pages.token.is(&shown)) {
            let body = body.read();
            let user = (!is_authorized).then(|| UserInfo::authenticated(JOIN_USER, &[]));

            let answer = async move {
                let response = pages.restores.execute(body.await.as_deref()).await;
                OwnPageResponse { user, ..response }
            };

            return Some(answer.boxed());
        }

        let answer = async move {
            let ((status, text), user) = match is_authorized {
                true => (pages.content(page, &query).await, None),
                false => pages.answer(page, (&shown, peer), &query).await,
            };

            OwnPageResponse {
                status,
                text,
                user,
                ..OwnPageResponse::default()
            }
        };

        Some(answer.boxed())
    })
}

struct AdminPages {
    token: AcceptedToken,
    dir: PathBuf,
    backups: BackupRunner,
    keys: tokio::sync::mpsc::Sender<PendingKeyRequest>,
    restores: RestoreEndpoint,
    contacts: Arc<PeerContacts>,
    status: StatusPage,
    /// When the last unknown token was logged.
    refusal_logged: Mutex<Option<Instant>>,
}

/// A status code with its text, and the user that the audit log names.
type PageResponse = ((u16, String), Option<UserInfo>);

impl AdminPages {
    /// `shown` is the token of the client, and `peer` its address.
    async fn answer(
        &self,
        page: AdminPage,
        (shown, peer): (&str, Option<IpAddr>),
        query: &str,
    ) -> PageResponse {
        let from = peer.map(tracing::field::display);

        // A host with the join token would have all keys, so that token does not add a witness.
        if !self.token.is(shown) || page == AdminPage::Witness {
            let opened = |token: &JoinToken| {
                if token.is_for_witness() {
                    AdminPage::Witness
                } else {
                    AdminPage::Join
                }
            };

            return match JoinToken::parse(shown).filter(|token| page == opened(token)) {
                Some(token) => self.invited(token, (page, query), peer).await,
                None => self.unknown(peer),
            };
        }

        let answer = self.content(page, query).await;

        if page == AdminPage::Join && answer.0 == 200 && query != join::WITHOUT_KEYS {
            // A member of an earlier version also asks for them when it has lost its leader.
            tracing::info!(from, token = %JOIN_USER, "sent the keys of the cluster to a client with the join token");
        }

        (answer, Some(UserInfo::authenticated(JOIN_USER, &[])))
    }

    async fn content(&self, page: AdminPage, query: &str) -> (u16, String) {
        let store = &self.backups.store;

        match page {
            AdminPage::Backups => requests::backups(query, self.backups.clone(), self.dir.clone()).await,
            // A token that was replaced during this request.
            AdminPage::Restore => refusal(),
            AdminPage::RestoreProgress => self.restores.progress(query),
            AdminPage::Keys => requests::keys(query, self.keys.clone()).await,
            AdminPage::Join => join::page(&self.dir, store, query),
            AdminPage::Witness => enrolment::page(&self.dir, store, query),
            AdminPage::Members => members::page(store, &self.contacts).await,
            AdminPage::Status => match (self.status)().await {
                Some(status) => (200, status.to_string()),
                None => (503, "the server is starting or stopping\n".to_owned()),
            },
            AdminPage::Remove(member) => removed(store, member).await,
            AdminPage::TransferLeader => members::transfer(store).await,
            AdminPage::FeatureLevel => upgrade::page(store).await,
            AdminPage::CommitUpgrade => upgrade::commit(store, &self.dir).await,
            AdminPage::TokenDraft => {
                let join = std::fs::read_to_string(self.dir.join(server_token::FILE)).unwrap_or_default();

                match JoinToken::parse(&join) {
                    Some(join) => (
                        200,
                        json_tree::json!(members::MembersClient::draft_of(&join)).to_string(),
                    ),
                    None => (503, "cannot read the file join-token\n".to_owned()),
                }
            }
        }
    }

    /// Answers a server or a witness that joins with a token from `kontiki token create`.
    async fn invited(
        &self,
        token: JoinToken,
        (page, query): (AdminPage, &str),
        peer: Option<IpAddr>,
    ) -> PageResponse {
        // Only an answer with the keys or the certificate counts as a use.
        let content = match self
            .content(page, if page == AdminPage::Join { "" } else { query })
            .await
        {
            (200, content) => content,
            (503, _) => return ((503, "not ready yet\n".to_owned()), None),
            refusal => return (refusal, None),
        };

        let (user, noun, sent) = match page {
            AdminPage::Witness => (WITNESS_USER, "witness", "a peer certificate"),
            _ => (INVITED_USER, "server", "the keys of the cluster"),
        };

        let from = peer.map(tracing::field::display);
        let user = format!("{user}{}", token.id());
        let claimant = (page == AdminPage::Witness).then(|| enrolment::claimant(query));

        let answer = match self.token.redeem(token, claimant, &self.dir).await {
            Ok(InvitationUse::Counted { used, uses }) => {
                tracing::info!(from, token = %user, used, uses, "sent {sent} to a {noun} that joins");
                (200, content)
            }
            Ok(InvitationUse::Ended(why)) => {
                tracing::warn!(from, token = %user, why, "refused a {noun} that asked to join");
                refusal()
            }
            Ok(InvitationUse::Unknown) => return self.unknown(peer),
            Err(why) => return ((503, format!("cannot check the token: {why}\n")), None),
        };

        (answer, Some(UserInfo::authenticated(&user, &[])))
    }

    fn unknown(&self, peer: Option<IpAddr>) -> PageResponse {
        let mut logged = self.refusal_logged.lock();

        if logged.is_none_or(|at| at.elapsed() >= REFUSAL_LOGGED_EVERY) {
            *logged = Some(Instant::now());

            tracing::warn!(
                from = peer.map(tracing::field::display),
                "refused a request with an unknown join token"
            );
        }

        (refusal(), None)
    }
}

fn refusal() -> (u16, String) {
    (401, "the join token is not that of this cluster\n".to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AdminPage {
    Backups,
    Restore,
    RestoreProgress,
    Keys,
    Join,
    Witness,
    Members,
    Status,
    Remove(MemberId),
    TransferLeader,
    FeatureLevel,
    CommitUpgrade,
    TokenDraft,
}

impl AdminPage {
    fn of(method: &Method, path: &str) -> Option<Self> {
        let member = path
            .strip_prefix(members::PATH)
            .map(|rest| rest.strip_prefix('/'));

        match (method, path, member) {
            (&Method::POST, requests::BACKUPS, _) => Some(Self::Backups),
            (&Method::POST, restore::PATH, _) => Some(Self::Restore),
            (&Method::GET, restore::PATH, _) => Some(Self::RestoreProgress),
            (&Method::POST, requests::KEYS, _) => Some(Self::Keys),
            (&Method::POST, join::PATH, _) => Some(Self::Join),
            (&Method::POST, enrolment::PATH, _) => Some(Self::Witness),
            (&Method::GET, members::PATH, _) => Some(Self::Members),
            (&Method::GET, members::STATUS_PATH, _) => Some(Self::Status),
            (&Method::POST, members::TRANSFER_PATH, _) => Some(Self::TransferLeader),
            (&Method::POST, members::DRAFT_PATH, _) => Some(Self::TokenDraft),
            (&Method::GET, upgrade::PATH, _) => Some(Self::FeatureLevel),
            (&Method::POST, upgrade::PATH, _) => Some(Self::CommitUpgrade),
            (&Method::DELETE, _, Some(Some(id))) => Some(Self::Remove(MemberId(id.parse().ok()?))),
            _ => None,
        }
    }
}

async fn removed(store: &Store, member: MemberId) -> (u16, String) {
    match store.remove(member).await {
        Ok(()) => (200, "{}\n".to_owned()),
        // The client repeats the request. The member may already be removed by then.
        Err(error @ (MembershipError::NotLeader { .. } | MembershipError::Unknown { .. })) => {
            (503, format!("{error}\n"))
        }
        Err(error) => (409, format!("{error}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_a_method() {
        for (method, path, page) in [
            (Method::POST, "/kontiki/v1/join", Some(AdminPage::Join)),
            (Method::GET, "/kontiki/v1/join", None),
            (Method::GET, "/kontiki/v1/members", Some(AdminPage::Members)),
            (Method::DELETE, "/kontiki/v1/members", None),
            (Method::DELETE, "/kontiki/v1/members/", None),
            (Method::DELETE, "/kontiki/v1/members/x", None),
            (
                Method::DELETE,
                "/kontiki/v1/members/8",
                Some(AdminPage::Remove(MemberId(8))),
            ),
            (Method::POST, "/kontiki/v1/members/8", None),
            (
                Method::GET,
                "/kontiki/v1/feature-level",
                Some(AdminPage::FeatureLevel),
            ),
            (
                Method::POST,
                "/kontiki/v1/feature-level",
                Some(AdminPage::CommitUpgrade),
            ),
            (Method::DELETE, "/kontiki/v1/feature-level", None),
            (Method::GET, "/kontiki/v1/other", None),
        ] {
            assert_eq!(AdminPage::of(&method, path), page, "{method} {path}");
        }
    }
}
