//! The pages of a server for clients that present the cluster's join token. The token already grants full control of
//! the cluster, because a server that joins with it receives every key, so the pages hide nothing.

use std::path::PathBuf;
use std::sync::Arc;

use apiserver::OwnPages;
use futures::FutureExt as _;
use http::{Method, header};
use raft_store::{MemberId, MembershipError, Store};

use super::contacts::Contacts;
use super::{join, members, requests, upgrade};
use crate::backup::schedule::Backups;
use crate::compose::server_token::Accepted;
use crate::keys::rotation::Asked;

/// Builds the handler for all pages.
pub(super) fn pages(
    token: Accepted,
    dir: PathBuf,
    backups: Backups,
    keys: tokio::sync::mpsc::Sender<Asked>,
    contacts: Arc<Contacts>,
) -> OwnPages {
    Arc::new(move |parts| {
        let page = Page::of(&parts.method, parts.uri.path())?;
        let shown = parts.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let shown = shown.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default().to_owned();
        let (is_known, token) = (token.is(&shown), token.clone());
        let (dir, store, contacts) = (dir.clone(), backups.store.clone(), contacts.clone());
        let (backups, keys, uri) = (backups.clone(), keys.clone(), parts.uri.clone());
        let answer = async move {
            match page {
                Page::Join if !is_known => match join::page(&dir, &store) {
                    // Only an answer with the keys counts as a use.
                    (200, keys) => match token.redeem(&shown).await {
                        Ok(true) => (200, keys),
                        Ok(false) => unknown(),
                        Err(why) => (503, format!("cannot check the token: {why}\n")),
                    },
                    _ => (503, "not ready yet\n".to_owned()),
                },
                _ if !is_known => unknown(),
                Page::Backups => requests::backups(uri.query().unwrap_or_default(), backups, dir).await,
                Page::Keys => requests::keys(uri.query().unwrap_or_default(), keys).await,
                Page::Join => join::page(&dir, &store),
                Page::Members => members::page(&store, &contacts).await,
                Page::Remove(member) => removed(&store, member).await,
                Page::TransferLeader => members::transfer(&store).await,
                Page::FeatureLevel => upgrade::page(&store).await,
                Page::CommitUpgrade => upgrade::commit(&store).await,
            }
        };
        Some(answer.boxed())
    })
}

fn unknown() -> (u16, String) {
    (401, "the join token is not that of this cluster\n".to_owned())
}

#[derive(Debug, PartialEq, Eq)]
enum Page {
    Backups,
    Keys,
    Join,
    Members,
    Remove(MemberId),
    TransferLeader,
    FeatureLevel,
    CommitUpgrade,
}

impl Page {
    fn of(method: &Method, path: &str) -> Option<Self> {
        let member = path.strip_prefix(members::PATH).map(|rest| rest.strip_prefix('/'));
        match (method, path, member) {
            (&Method::POST, requests::BACKUPS, _) => Some(Self::Backups),
            (&Method::POST, requests::KEYS, _) => Some(Self::Keys),
            (&Method::POST, join::PATH, _) => Some(Self::Join),
            (&Method::GET, members::PATH, _) => Some(Self::Members),
            (&Method::POST, members::TRANSFER_PATH, _) => Some(Self::TransferLeader),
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
            (Method::POST, "/kontiki/v1/join", Some(Page::Join)),
            (Method::GET, "/kontiki/v1/join", None),
            (Method::GET, "/kontiki/v1/members", Some(Page::Members)),
            (Method::DELETE, "/kontiki/v1/members", None),
            (Method::DELETE, "/kontiki/v1/members/", None),
            (Method::DELETE, "/kontiki/v1/members/x", None),
            (Method::DELETE, "/kontiki/v1/members/8", Some(Page::Remove(MemberId(8)))),
            (Method::POST, "/kontiki/v1/members/8", None),
            (Method::GET, "/kontiki/v1/feature-level", Some(Page::FeatureLevel)),
            (Method::POST, "/kontiki/v1/feature-level", Some(Page::CommitUpgrade)),
            (Method::DELETE, "/kontiki/v1/feature-level", None),
            (Method::GET, "/kontiki/v1/other", None),
        ] {
            assert_eq!(Page::of(&method, path), page, "{method} {path}");
        }
    }
}
