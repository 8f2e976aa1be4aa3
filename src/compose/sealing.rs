//! The keys that encrypt Secrets at rest. A server does not start without a key that stored objects need, because every
//! list of Secrets would fail.

use std::path::Path;

use access::seal::{Keyring, SystemRandom};
use raft_store::Store;

use super::data_dir;
use crate::failure::{Code, Failure};

pub(super) const FILE: &str = "encryption.key";

/// The flag that starts a server without its keys.
const ACCEPT: &str = "--accept-unreadable-secrets";

/// Reads the keys. Creates the first one if nothing needs an older one. With `accepts_lost`, a missing key is only
/// logged.
///
/// # Errors
/// The file cannot be read or written, or a key is missing.
pub(super) fn keyring(dir: &Path, store: &Store, accepts_lost: bool) -> Result<Keyring, Failure> {
    let path = dir.join(FILE);
    let is_missing = !path.exists();
    // Servers of a cluster share their keys. With a key of its own, this one would write Secrets that others cannot
    // read. It also may not have received all objects yet.
    if is_missing && !accepts_lost && store.members().len() > 1 {
        return Err(missing(&path, "the servers of a cluster share this file"));
    }
    let needed: Vec<(String, usize)> =
        store.view().sealings().map(|(id, count)| (id.to_string(), count)).collect();
    if is_missing
        && !accepts_lost
        && let Some(why) = unreadable(&needed)
    {
        return Err(missing(&path, &why));
    }
    let keyring = Keyring::load_or_create(&path, &mut SystemRandom)
        .map_err(|error| data_dir::explained(dir, "cannot read the key that encrypts Secrets", &error))?;
    let lost: Vec<(String, usize)> = needed.into_iter().filter(|(id, _)| !keyring.contains(id)).collect();
    match unreadable(&lost) {
        Some(why) if !accepts_lost => Err(missing(&path, &why)),
        Some(why) => {
            tracing::warn!("{why}; they can only be listed and deleted");
            Ok(keyring)
        }
        None => Ok(keyring),
    }
}

/// Says how many objects need keys.
fn unreadable(keys: &[(String, usize)]) -> Option<String> {
    let count: usize = keys.iter().map(|(_, count)| count).sum();
    let ids: Vec<&str> = keys.iter().map(|(id, _)| id.as_str()).collect();
    let noun = if count == 1 { "stored Secret is" } else { "stored Secrets are" };
    (count > 0).then(|| format!("{count} {noun} encrypted with the missing key {}", ids.join(", ")))
}

fn missing(path: &Path, why: &str) -> Failure {
    let state = if path.exists() { "does not contain the key of all Secrets" } else { "is missing" };
    Failure::new(Code::Conflict, format!("{} {state}", path.display())).why(why).fix(format!(
        "copy {FILE} from the data directory of another server of the cluster, or from a backup\n\
         if it is lost, start with {ACCEPT}, then delete the unreadable Secrets and create them again"
    ))
}
