//! Composes a witness: a store and its connections to the servers, without any other component.

use command::failure::Failure;
use command::process::signals;
use kontiki_cluster::data_dir;
use kontiki_cluster::witness::{Witness, WitnessConfig};
use kontiki_health::status::WitnessChecks;
use raft_store::{Env, Store};
use tokio_util::sync::CancellationToken;

/// Runs a witness until SIGINT or SIGTERM. `ready` gets its description once it has a vote.
///
/// # Errors
/// The data directory or the socket cannot be used, or the cluster refuses or removes the witness.
pub async fn run(
    config: WitnessConfig,
    ready: impl FnOnce(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let dir = config.dir.clone();
    let witness = Witness::prepare(config).await?;
    let store = Store::open(witness.options(), Env::system()).await;
    let store = store.map_err(|error| data_dir::unopened(&dir, &error))?;
    let stopped = signals()?;
    let peering = CancellationToken::new();

    let voting = async {
        witness.start::<WitnessChecks>(&store, &peering).await?;
        ready(&witness.description())?;

        tokio::select! {
            failure = witness.excluded(&store) => Err(failure),
            Err(failure) = kontiki_cluster::skew::exclude_outdated_members(&store) => Err(failure),
        }
    };

    let result = tokio::select! {
        result = stopped => result,
        result = voting => result,
        // No orderly shutdown: it would wait for the store, which has stopped.
        failed = store.failed() => return Err(super::panicked(failed)),
    };

    witness.note_stop();
    store.shutdown().await;
    peering.cancel();
    result
}
