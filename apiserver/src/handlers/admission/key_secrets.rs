//! Keeps the Secrets with the keys and tokens of the cluster out of the backups of Velero, which does not encrypt objects.

use super::PluginRequest;
use api_objects::volume_backups;
use kinds::tree;
use schema::Tree;

pub(crate) const NAMESPACE: &str = "kube-system";
/// Velero leaves out an object in which this label is `true`.
pub(crate) const LABEL: &str = "velero.io/exclude-from-backup";

const NAMES: [&str; 3] = ["front-proxy-ca", "kontiki-server-token", volume_backups::SECRET];
const PREFIXES: [&str; 3] = ["bootstrap-token-", "kontiki-acme-", "kontiki-invitation-"];

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree) {
    if request.is_core("secrets")
        && request.context.namespace() == NAMESPACE
        && has_key(tree::str_at(object, "metadata.name"))
        && !request.context.server.config.server_options.is_standalone()
    {
        label(object);
    }
}

/// Whether the Secret of this name in [`NAMESPACE`] holds a key or a token of the cluster.
pub(crate) fn has_key(name: &str) -> bool {
    NAMES.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Adds the label, unless an administrator has given it another value.
pub(crate) fn label(secret: &mut Tree) {
    if secret["metadata"]["labels"][LABEL].is_null() {
        secret["metadata"]["labels"][LABEL] = "true".into();
    }
}
