//! The keys that encrypt Secrets at rest. A server does not start without a key that stored objects need, because every
//! list of Secrets would fail.

use std::path::Path;
use std::sync::Arc;

use access::seal::Keyring;
use command::failure::{Failure, FailureCode};
use raft_store::Store;

use crate::data_dir;
use crate::keys::file::{KeyFile, NAME as FILE};
use crate::keys::kms::KmsProvider;
use crate::keys::rotation::ServerKeys;

/// The value of `--kms-endpoint`: a provider, or none any more.
#[derive(Clone, Debug)]
pub struct KmsEndpoint(Option<KmsProvider>);

impl std::str::FromStr for KmsEndpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(if text == "none" { None } else { Some(text.parse()?) }))
    }
}

/// The flag that starts a server without its keys.
const ACCEPT: &str = "--accept-unreadable-secrets";

/// Reads the keys. Creates the first one if nothing needs an older one. With `accepts_lost`, a missing key is only
/// logged.
///
/// # Errors
/// The file cannot be read or written, or a key is missing.
pub fn keys(
    dir: &Path,
    store: &Store,
    holder: Option<&KmsEndpoint>,
    accepts_lost: bool,
) -> Result<ServerKeys, Failure> {
    let path = dir.join(FILE);
    let is_missing = !path.exists();

    // Servers of a cluster share their keys. With a key of its own, this one would write Secrets that others cannot
    // read. It also may not have received all objects yet.
    if is_missing && !accepts_lost && store.members().len() > 1 {
        return Err(missing(&path, "the servers of a cluster share this file"));
    }

    let needed: Vec<(String, usize)> = store
        .view()
        .sealings()
        .map(|(id, count)| (id.to_string(), count))
        .collect();

    if is_missing
        && !accepts_lost
        && let Some(why) = unreadable(&needed)
    {
        return Err(missing(&path, &why));
    }

    let keys = ServerKeys {
        dir: dir.to_owned(),
        keyring: Arc::new(load_or_create(dir, holder)?),
        store: store.clone(),
    };

    if let Err(failure) = keys.adopt() {
        tracing::warn!(failure = failure.summary(), "cannot take over an encryption key");
    }

    let lost: Vec<(String, usize)> = needed
        .into_iter()
        .filter(|(id, _)| !keys.keyring.contains(id))
        .collect();

    match unreadable(&lost) {
        Some(why) if !accepts_lost => return Err(missing(&path, &why)),
        Some(why) => tracing::warn!("{why}; they can only be listed and deleted"),
        None => {}
    }

    Ok(keys)
}

/// The file is written again if another provider is to hold the keys.
fn load_or_create(dir: &Path, holder: Option<&KmsEndpoint>) -> Result<Keyring, Failure> {
    let wanted = holder.map(|holder| holder.0.clone());

    let present = match std::fs::read_to_string(dir.join(FILE)) {
        Ok(text) => Some(KeyFile::unlock(&text, wanted.iter().flatten().next())?),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => {
            return Err(data_dir::explained(
                dir,
                "cannot read the key that encrypts Secrets",
                &error,
            ));
        }
    };

    let before = present.as_ref().map(|file| file.kms.clone());
    let kms = wanted.or(before.clone()).flatten();

    let file = KeyFile {
        kms,
        keyring: present.map_or_else(kontiki_backup::keys::generate_keyring, |file| file.keyring),
    };

    if before.as_ref() != Some(&file.kms) {
        file.write(dir)?;
    }

    Ok(file.keyring)
}

/// Says how many objects need keys.
fn unreadable(keys: &[(String, usize)]) -> Option<String> {
    let count: usize = keys.iter().map(|(_, count)| count).sum();
    let ids: Vec<&str> = keys.iter().map(|(id, _)| id.as_str()).collect();

    let noun = if count == 1 {
        "stored Secret is"
    } else {
        "stored Secrets are"
    };

    (count > 0).then(|| format!("{count} {noun} encrypted with the missing key {}", ids.join(", ")))
}

fn missing(path: &Path, why: &str) -> Failure {
    let state = if path.exists() {
        "does not contain the key of all Secrets"
    } else {
        "is missing"
    };

    Failure::new(FailureCode::Conflict, format!("{} {state}", path.display()))
        .why(why)
        .fix(format!(
            "copy {FILE} from the data directory of another server of the cluster, or from a backup\n\
         if it is lost, start with {ACCEPT}, then delete the unreadable Secrets and create them again"
        ))
}
