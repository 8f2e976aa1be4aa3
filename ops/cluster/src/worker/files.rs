//! Checks the files of a worker node that has joined, before anything is written. Its certificates are requested again; the
//! other files are never replaced by new ones or by defaults.

use std::path::Path;

use command::failure::Failure;

use super::host_key::BOUND;
use super::join::AUTHORITY;
use crate::config::cluster;
use crate::data_dir::required::{RequiredFiles, are_certificates, unusable};

/// The file with the addresses of all servers, one per line.
pub(super) const SERVERS: &str = "servers";
const JOIN_AGAIN: &str = "join the cluster again: pass --join URL --token-file FILE";

/// `may_join` says whether the node has a token, with which it gets a missing authority again.
///
/// # Errors
/// A file is missing or damaged. Nothing was changed.
pub(super) fn check(dir: &Path, may_join: bool) -> Result<(), Failure> {
    let read = |name: &str| std::fs::read(dir.join(name)).ok();

    // A join that was interrupted has written none of these.
    if [AUTHORITY, "serving.pem", SERVERS]
        .iter()
        .all(|name| !dir.join(name).exists())
    {
        return Ok(());
    }

    let copy = |name: &str| format!("copy the file {name} from the data directory of a server");

    match read(AUTHORITY).map(|pem| are_certificates(&String::from_utf8_lossy(&pem))) {
        Some(true) => {}
        None if may_join => {}
        found => {
            return Err(unusable(&dir.join(AUTHORITY), found.is_none())
                .why("without the CA certificate, this node cannot verify its servers")
                .fix(format!(
                    "{}\nor, without the file, {JOIN_AGAIN}",
                    copy("pki/ca.crt")
                )));
        }
    }

    if cluster::ClusterSettings::read(dir)?.is_none() {
        return Err(unusable(&dir.join(cluster::FILE), true)
            .why("the default address ranges may not be those of the cluster")
            .fix(copy(cluster::FILE)));
    }

    match RequiredFiles::HostKey.flaw(dir)? {
        Some(flaw) if flaw.is_given_up() => flaw.give_up(dir),
        // The node has joined with a version that had no such key.
        Some(flaw) if flaw.is_missing() && !dir.join(BOUND).exists() => Ok(()),
        Some(flaw) => Err(flaw.failure(Path::new(""))),
        None => {
            RequiredFiles::HostKey.unmark(dir);
            Ok(())
        }
    }
}
