//! Manages bootstrap tokens, which are Secrets in `kube-system` with which new nodes join. They sign the
//! ConfigMap `kube-public/cluster-info`, so that a node can verify it ([`signer`]), and are deleted when they
//! expire ([`cleaner`]).
//!
//! Upstream: `pkg/controller/bootstrap`.

mod cleaner;
mod secret;
mod signer;

use controller_runtime::{Cache, WatchSource};

use crate::views::WithTree;
use crate::{ControllerContext, resources};
use secret::BootstrapTokenSecret;

/// The controllers to start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BootstrapControllers {
    pub(crate) signer: bool,
    pub(crate) cleaner: bool,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, parts: BootstrapControllers) {
    if !parts.signer && !parts.cleaner {
        return;
    }

    let secrets = Cache::<BootstrapTokenSecret>::new();

    if parts.signer {
        let maps = Cache::<WithTree<crate::views::ConfigMap>>::new();
        signer::start(context, &secrets, &maps);

        context.follow(
            &maps,
            WatchSource::all(&resources::CONFIG_MAPS).fields("metadata.name=cluster-info"),
        );
    }

    if parts.cleaner {
        cleaner::start(context, &secrets);
    }

    let selector = format!("type={}", secret::TYPE);
    context.follow(&secrets, WatchSource::all(&resources::SECRETS).fields(&selector));
}
