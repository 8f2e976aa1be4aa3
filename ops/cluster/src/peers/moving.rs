//! Brings the address of this server into the membership after it has changed.

use std::path::Path;
use std::time::Duration;

use raft_store::{AnnounceOutcome, MemberInfo, Store};

use super::join::JoinClient;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a refusal, which mostly needs an administrator.
const REFUSED_PAUSE: Duration = Duration::from_secs(3);
/// How long the server of `--join` may take to say where the others are.
const ASKING_MAX: Duration = Duration::from_secs(5);

/// Tells the other servers the address of this one whenever the membership has another. Never returns.
pub(super) async fn keep_listed(store: &Store, join: Option<&JoinClient>, dir: &Path) {
    let own = store.own_member().expect("the store has peers");

    let other_address = |members: &Vec<MemberInfo>| {
        members
            .iter()
            .find(|member| member.id == own.id && member.address != own.address)
            .map(|member| member.address.clone())
    };

    let mut membership = store.membership();
    let mut logged = AnnounceOutcome::Listed;

    loop {
        // The sender lives as long as `store`.
        let Ok(Some(listed)) = membership
            .wait_for(|members| other_address(members).is_some())
            .await
            .map(|members| other_address(&members))
        else {
            return std::future::pending().await;
        };

        let mut announced = store.announce(Vec::new()).await;

        // The others may have moved too.
        if let (AnnounceOutcome::Unanswered, Some(join)) = (&announced, join)
            && let Ok(Ok(elsewhere)) = tokio::time::timeout(ASKING_MAX, join.members(dir)).await
        {
            announced = store.announce(elsewhere).await;
        }

        if announced != logged {
            log(&announced, &listed, &own.address);
        }

        tokio::time::sleep(if matches!(announced, AnnounceOutcome::Refused(_)) {
            REFUSED_PAUSE
        } else {
            RETRY_PAUSE
        })
        .await;

        logged = announced;
    }
}

fn log(announced: &AnnounceOutcome, listed: &str, address: &str) {
    match announced {
        AnnounceOutcome::Listed | AnnounceOutcome::Accepted => {
            tracing::info!(
                address,
                before = listed,
                "told the other servers the new address of this one"
            );
        }
        AnnounceOutcome::Unanswered => tracing::warn!(
            address,
            listed,
            fix = "start the other servers; if their addresses have changed too, start all but one with --join and the new URL of that one",
            "the cluster knows this server by another address, and no other server answers"
        ),
        AnnounceOutcome::Refused(why) => tracing::warn!(
            address,
            listed,
            why,
            fix = "start it with the listed address (--advertise-address, --peer-port); or remove it with `kontiki member remove`, delete its data and join again",
            "the cluster knows this server by another address, and does not accept the new one"
        ),
    }
}
