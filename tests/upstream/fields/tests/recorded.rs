//! Our server answers every recorded case as upstream did, except for the cases in `accepted.tsv`. Every row there must
//! match a difference.

use fields::bases::Suite;
use fields::peer::ComparedServer;
use fields::{bases, compare, record, round};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_changed_field_is_answered_as_upstream_answers() {
    compare_with_recorded(Suite::Plain).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fields_of_the_preview_are_answered_as_upstream_answers_with_their_gates() {
    compare_with_recorded(Suite::Gated).await;
}

async fn compare_with_recorded(suite: Suite) {
    let bases = bases::all(suite).expect("the bases");
    let peer = ComparedServer::ours(suite).await.expect("a server in memory");
    let ours = round::play(&peer, &bases).await.expect("answers");
    peer.stop().await;
    let accepted = record::accepted(suite).expect("the accepted differences");
    let theirs = record::kept(suite, &|_| true).expect("the recorded answers");
    let outcome = compare::compare(&ours, &theirs, &accepted);
    assert!(outcome.different.is_empty(), "{}", outcome.different.join("\n"));

    let stale: Vec<&str> = accepted
        .iter()
        .zip(&outcome.accepted)
        .filter(|(_, count)| **count == 0)
        .map(|(row, _)| &*row.pattern)
        .collect();

    assert!(stale.is_empty(), "accepted rows without a difference: {stale:?}");
}
