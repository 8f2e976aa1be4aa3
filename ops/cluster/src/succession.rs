//! Applies each step of a rotation of the authorities or of the token key to the components of a server. `keys::signing` decides
//! when a step is taken.

use std::path::Path;
use std::sync::Arc;

use access::pki::{CertificateAuthority, KeyLineage, PkiError, SigningLineages};
use apiserver::ApiServer;
use command::failure::{Failure, FailureCode, FailureContext};
use tokio::sync::watch;

use crate::keys::signing::SigningKeys;
use crate::{data_dir, server_token};

/// The components that use the authorities and the key that signs tokens, apart from those of `renewal`.
pub struct KeyConsumers {
    api: ApiServer,
    tokens: access::tokens::ServiceAccountSigner,
    controllers: watch::Sender<ControllerIssuer>,
}

/// What the controllers sign with and publish. They start again when it changes.
#[derive(Clone)]
pub struct ControllerIssuer {
    /// The CA that signs.
    pub authority: Arc<CertificateAuthority>,
    /// The certificates of the trusted authorities in PEM format.
    pub bundle: String,
    /// The number of keys for tokens that were retired.
    retired_keys: usize,
}

impl ControllerIssuer {
    fn of(cluster: &KeyLineage, retired_keys: usize) -> Result<Self, Failure> {
        let authority = Arc::new(cluster.signing.authority().step("cannot use the cluster CA")?);

        Ok(Self {
            authority,
            bundle: cluster.bundle(),
            retired_keys,
        })
    }
}

impl KeyConsumers {
    /// Applies the last step in the data directory of a server, before its API answers.
    pub fn new(
        dir: Option<&Path>,
        cluster: &KeyLineage,
        api: &ApiServer,
        tokens: &access::tokens::ServiceAccountSigner,
    ) -> Result<Self, Failure> {
        let controllers = watch::Sender::new(ControllerIssuer::of(cluster, 0)?);

        let users = Self {
            api: api.clone(),
            tokens: tokens.clone(),
            controllers,
        };

        if let Some(dir) = dir
            && let Some(succession) =
                SigningLineages::read(&dir.join("pki")).map_err(|error| explained(dir, &error))?
        {
            users.apply(&succession)?;
        }

        Ok(users)
    }

    /// The API server of this process.
    pub(crate) fn api(&self) -> &ApiServer {
        &self.api
    }

    /// What the controllers sign with, now and after each step of a rotation.
    pub fn issuer(&self) -> watch::Receiver<ControllerIssuer> {
        self.controllers.subscribe()
    }

    /// Stores a step in the folder `pki`, and uses it. `renew` issues the certificates of this server.
    pub fn adopt<T>(
        &self,
        pki: &Path,
        state: &SigningKeys,
        renew: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let dir = pki.parent().unwrap_or(pki);

        state
            .succession
            .store(pki, Some(&state.peers))
            .map_err(|error| explained(dir, &error))?;

        self.apply(&state.succession)?;
        let renewed = renew()?;
        server_token::repin(dir, &state.succession.cluster)?;
        let authority = state.succession.cluster.phase();
        let token_key = state.succession.tokens.phase();

        tracing::info!(
            step = state.succession.serial,
            ?authority,
            ?token_key,
            "using a step of a rotation"
        );

        Ok(renewed)
    }

    fn apply(&self, succession: &SigningLineages) -> Result<(), Failure> {
        if !self.tokens.follow(&succession.tokens) {
            return Err(Failure::new(
                FailureCode::Other,
                "cannot use the new key that signs tokens",
            ));
        }

        self.api.trust(&succession.cluster, &succession.front_proxy);
        let issuer = ControllerIssuer::of(&succession.cluster, succession.tokens.former().len())?;

        self.controllers.send_if_modified(|known| {
            let is_changed = (&known.bundle, known.retired_keys) != (&issuer.bundle, issuer.retired_keys);
            *known = issuer;
            is_changed
        });

        Ok(())
    }
}

/// Completes a step that a crash has interrupted. It precedes every other use of the keys in the data directory of a server.
pub fn settle(dir: &Path) -> Result<(), Failure> {
    let succession = SigningLineages::settle(&dir.join("pki")).map_err(|error| explained(dir, &error))?;

    if let Some(succession) = succession {
        server_token::repin(dir, &succession.cluster)?;
    }

    Ok(())
}

fn explained(dir: &Path, error: &PkiError) -> Failure {
    let fix = match error {
        PkiError::Generations { .. } => "delete the file; the server takes its content from the cluster",
        PkiError::Foreign { .. } => {
            "delete the file; the server writes the present key of the cluster into it"
        }
        _ => return data_dir::explained(dir, "cannot store the keys of a rotation", error),
    };

    Failure::new(FailureCode::Conflict, error.to_string()).fix(fix)
}
