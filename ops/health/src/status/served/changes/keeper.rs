//! Finds the program that keeps an object applied. It would take back a revert, so its change has to be undone at the source. Pure.

use std::fmt;

use json_tree::Value;
use kontiki_cluster::manifests;
use netproxy::views::{items, text};
use raft_store::WriteOrigin;
use values::shell;

use super::super::outcome::{quoted, word};

/// The labels of Flux, the program that writes them, and the kind of the object that they name.
const OF_FLUX: [(&str, &str, &str); 2] = [
    ("helm.toolkit.fluxcd.io", "helm-controller", "HelmRelease"),
    (
        "kustomize.toolkit.fluxcd.io",
        "kustomize-controller",
        "Kustomization",
    ),
];

/// Users write the marks from which the names come, so a name is only shown, and never looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Keeper {
    Manifest {
        file: String,
    },
    Argo {
        application: String,
    },
    Flux {
        kind: &'static str,
        namespace: String,
        name: String,
    },
    /// An operator writes the object from its owner.
    Owner {
        kind: String,
        name: String,
    },
}

impl Keeper {
    /// The keeper that has made a change of the object. A revert of another writer's change restores what the keeper wants.
    pub(super) fn of(object: &Value, origin: &WriteOrigin) -> Option<Self> {
        let metadata = &object["metadata"];
        let is_by = |program: &str| origin.client.contains(program) || origin.user.contains(program);

        if &*origin.user == manifests::USER {
            let file = metadata["annotations"][manifests::FILE].as_str()?;
            return Some(Self::Manifest { file: quoted(file) });
        }

        if is_by("argocd") {
            let application = word(application_of_argo(metadata)?).to_owned();
            return Some(Self::Argo { application });
        }

        for (prefix, program, kind) in OF_FLUX {
            let label = |name: &str| metadata["labels"][format!("{prefix}/{name}").as_str()].as_str();

            if is_by(program)
                && let Some(name) = label("name")
            {
                return Some(Self::Flux {
                    kind,
                    namespace: word(label("namespace").unwrap_or_default()).to_owned(),
                    name: word(name).to_owned(),
                });
            }
        }

        let owners = items(&metadata["ownerReferences"]);
        let owner = owners.iter().find(|owner| owner["controller"] == true)?;
        let is_of_operator = origin.user.starts_with("system:serviceaccount:") && !is_by("kubectl");

        is_of_operator.then(|| Self::Owner {
            kind: word(text(&owner["kind"])).to_owned(),
            name: word(text(&owner["name"])).to_owned(),
        })
    }
}

impl fmt::Display for Keeper {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manifest { file } => {
                write!(
                    formatter,
                    "the file {} in the directory of manifests",
                    shell::quoted(file)
                )
            }
            Self::Argo { application } => {
                write!(formatter, "the source of the Argo CD application {application}")
            }
            Self::Flux {
                kind,
                namespace,
                name,
            } => write!(formatter, "the source of the Flux {kind} {namespace}/{name}"),
            Self::Owner { kind, name } => write!(formatter, "the {kind} {name}"),
        }
    }
}

fn application_of_argo(metadata: &Value) -> Option<&str> {
    if let Some(id) = metadata["annotations"]["argocd.argoproj.io/tracking-id"].as_str() {
        return id.split(':').next();
    }

    // Argo CD 2 marks objects with one of these labels.
    ["argocd.argoproj.io/instance", "app.kubernetes.io/instance"]
        .into_iter()
        .find_map(|label| metadata["labels"][label].as_str())
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_keeper_is_named_only_for_its_own_changes() {
        let file = json!({"annotations": {manifests::FILE: "shop.yaml"}});
        let tracked =
            json!({"annotations": {"argocd.argoproj.io/tracking-id": "shop:apps/Deployment:shop/web"}});
        let instance = json!({"labels": {"app.kubernetes.io/instance": "shop"}});
        let owned = json!({"ownerReferences": [{"kind": "Redis", "name": "cache", "controller": true}]});
        let flux = |prefix: &str| json!({"labels": {format!("{prefix}/name"): "apps", format!("{prefix}/namespace"): "flux-system"}});
        let operator = "system:serviceaccount:redis:operator";

        for (metadata, user, client, expected) in [
            (&file, manifests::USER, "", Some("the file shop.yaml in")),
            (&file, "jane", "kubectl", None),
            (
                &tracked,
                "admin",
                "argocd-controller",
                Some("Argo CD application shop"),
            ),
            (&tracked, "jane", "kubectl", None),
            (
                &instance,
                "admin",
                "argocd-controller",
                Some("Argo CD application shop"),
            ),
            (&instance, "ci", "helm", None),
            (
                &flux(OF_FLUX[0].0),
                "admin",
                "helm-controller",
                Some("HelmRelease flux-system/apps"),
            ),
            (
                &flux(OF_FLUX[1].0),
                "admin",
                "kustomize-controller",
                Some("Kustomization flux-system/apps"),
            ),
            (&owned, operator, "manager", Some("the Redis cache")),
            (&owned, operator, "kubectl-edit", None),
        ] {
            let origin = WriteOrigin {
                user: user.into(),
                client: client.into(),
                ..WriteOrigin::default()
            };

            let found = Keeper::of(&json!({"metadata": metadata}), &origin).map(|keeper| keeper.to_string());
            assert_eq!(found.is_some(), expected.is_some(), "{metadata} {client}");
            assert!(
                found.unwrap_or_default().contains(expected.unwrap_or_default()),
                "{metadata}"
            );
        }
    }
}
