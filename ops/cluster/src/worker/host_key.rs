//! The secret that binds the name of a worker node to its host.
//!
//! The host signs each request that it sends with a token with the same key, and publishes the id of this key in its Node
//! object. The API server compares the two when a token asks for the name again.

use std::path::Path;

use access::pki::RequestKey;
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;

const FILE: &str = "host.key";
/// An empty file which says that this host has had a key.
pub(super) const BOUND: &str = "bound";

/// Reads the key in the data directory, or creates it.
///
/// # Errors
/// The file cannot be read or written, or is damaged.
pub(super) fn load_or_create(dir: &Path) -> Result<RequestKey, Failure> {
    let path = dir.join(FILE);

    let key = match std::fs::read(&path) {
        Ok(bytes) => RequestKey::from_pem(&String::from_utf8_lossy(&bytes)).ok_or_else(|| {
            Failure::new(FailureCode::Other, format!("cannot use {}", path.display()))
                .why("it contains no private key")
                .fix("put the file back from a copy of this host, or move it away and join again")
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let key = RequestKey::generate().step("cannot create the key of this host")?;
            write_private(&path, &key.pem()).map(|()| key)
        }
        Err(error) => Err(error).step(&format!("cannot read {}", path.display())),
    }?;

    // It usually exists. A node also starts on a full disk, and its next start tries again.
    let _ = std::fs::File::create_new(dir.join(BOUND));
    Ok(key)
}
