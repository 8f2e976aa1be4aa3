//! The Secret with a replaced join token of servers. It is encrypted with the key that only servers have, because the right to
//! read Secrets must not be the right to add servers.

use std::path::Path;

use access::pki::JoinToken;
use access::seal::{AssociatedData, Keyring, OsRandom};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureContext};
use controller_runtime::{ObjectPath, PatchKind, ResourceType};
use json_tree::{Value, json};
use k8s::k8s_openapi::api::core::v1::Secret;

use super::file::KeyFile;

pub(crate) const NAMESPACE: &str = "kube-system";
pub(crate) const NAME: &str = "kontiki-server-token";
const KEY: &str = "token";

const BOND: AssociatedData<'_> = AssociatedData {
    resource: "join-token",
    namespace: NAMESPACE,
    name: NAME,
    uid: "",
};

/// The Secret with a token, encrypted with the key in the data directory of a server.
pub(crate) fn secret(token: &JoinToken, dir: &Path) -> Result<Value, Failure> {
    let sealed = KeyFile::read(dir)?
        .keyring
        .seal(BOND, token.to_string().as_bytes(), &mut OsRandom);

    Ok(json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kontiki/server-token",
        "metadata": {"name": NAME, "namespace": NAMESPACE},
        "data": {KEY: STANDARD.encode(sealed)},
    }))
}

/// Encrypts the token in the Secret with the current key, so that it needs no older one.
///
/// # Errors
/// The cluster does not answer.
pub async fn reseal(client: &controller_runtime::Client, keyring: &Keyring) -> Result<(), Failure> {
    const WHAT: &str = "cannot encrypt the join token again";
    let secrets = ResourceType::of::<Secret>();

    let secret: Secret = match client.get(&secrets, NAMESPACE, NAME).await {
        Err(error) if controller_runtime::failure::is_not_found(&error) => return Ok(()),
        found => found.step(WHAT)?,
    };

    let sealed = secret.data.as_ref().and_then(|data| data.get(KEY));
    let stale = sealed.filter(|sealed| Keyring::id_of(&sealed.0) != Some(&keyring.current()));

    let Some(plain) = stale.and_then(|sealed| keyring.open(BOND, &sealed.0).ok()) else {
        return Ok(());
    };

    let data = json!({KEY: STANDARD.encode(keyring.seal(BOND, &plain, &mut OsRandom))});
    let patch = json!({"metadata": {"resourceVersion": secret.metadata.resource_version}, "data": data});

    client
        .patch(
            &secrets,
            ObjectPath::namespaced(NAMESPACE, NAME),
            PatchKind::Merge,
            &patch,
        )
        .await
        .map(drop)
        .step(WHAT)
}

/// The token in the Secret, decrypted with the keys in the data directory of a server.
pub(crate) fn opened(secret: &Secret, dir: &Path) -> Result<JoinToken, Failure> {
    const WHAT: &str = "cannot read the join token";

    let sealed = secret
        .data
        .as_ref()
        .and_then(|data| data.get(KEY))
        .ok_or("the Secret has no token")
        .step(WHAT)?;

    let plain = KeyFile::read(dir)?.keyring.open(BOND, &sealed.0).step(WHAT)?;

    JoinToken::parse(&String::from_utf8_lossy(&plain))
        .ok_or("it is not a token")
        .step(WHAT)
}
