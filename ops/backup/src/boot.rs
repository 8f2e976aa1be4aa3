//! Tries a state out: a store and an API server start from it, and list every kind. They have no socket and run no controller, so
//! that they never reach the webhooks and the nodes of the real cluster.
//!
//! The store is in memory and shares the objects with the state, so that a small server has room for it.

use std::sync::Arc;

use access::seal::Keyring;
use access::tokens::ServiceAccountSigner;
use apiserver::{ApiServer, ApiServerConfig, ObjectCensus};
use command::failure::{Failure, FailureCode, FailureContext as _};
use raft_store::backup::FrozenState;
use raft_store::{Env, Store, StoreOptions, Transaction};

/// Without keys, encrypted objects are listed by their names.
pub async fn boot(state: &FrozenState, keyring: Option<Keyring>) -> Result<ObjectCensus, Failure> {
    let options = StoreOptions::in_memory();
    let member = options.member;
    let shared = state.clone();

    let store = Store::open_on(move || shared.storage_in_memory(member), options, Env::system())
        .await
        .step("cannot start a store from the backup")?;

    let listed = list(&store, state, keyring).await;
    store.shutdown().await;
    listed
}

async fn list(store: &Store, state: &FrozenState, keyring: Option<Keyring>) -> Result<ObjectCensus, Failure> {
    store
        .propose(Transaction::default())
        .await
        .step("a store from the backup accepts no write")?;

    if !state.view().hashes().any(|hash| hash == store.hash()) {
        return Err(Failure::new(
            FailureCode::Damaged,
            "a store from the backup has another state",
        ));
    }

    let config = ApiServerConfig {
        accepts_lost: keyring.is_none(),
        keyring: keyring.map(Arc::new),
        is_front_proxy: false,
        ..ApiServerConfig::new(ServiceAccountSigner::generate())
    };

    let api = ApiServer::new(config, store.clone());
    let census = api.census().await;
    api.stop();

    census.map_err(|why| {
        Failure::new(FailureCode::Damaged, "an API server cannot serve the backup")
            .why(why)
            .fix("check whether the cluster itself lists these objects, and verify another backup")
    })
}
