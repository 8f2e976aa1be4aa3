//! The roles, bindings and namespaces of a new cluster.
//!
//! They are listed in a table ([`policy.txt`](../../src/bootstrap/policy.txt)). This module converts the table into
//! objects and compares them with the stored ones. It does not write to the store.
//!
//! Upstream: `plugin/pkg/auth/authorizer/rbac/bootstrappolicy`.

mod reconcile;
mod table;

use std::sync::OnceLock;

use base64::Engine;
use json_tree::json;

use crate::Tree;
use crate::rbac::{GROUP, PolicyRule, aggregated_rules};
pub use reconcile::{ReconcileOperation, reconcile};

use table::{BootstrapBinding, BootstrapObject, BootstrapRole, SubjectRef};

const API_VERSION: &str = "rbac.authorization.k8s.io/v1";

/// The namespaces that exist in every cluster.
pub const NAMESPACES: [&str; 4] = ["default", "kube-node-lease", "kube-public", "kube-system"];

/// Returns all ClusterRoles, Roles, ClusterRoleBindings and RoleBindings, in this order. Aggregated roles already
/// contain the rules that they aggregate.
pub fn objects() -> Vec<Tree> {
    objects_of(table::TABLE)
}

/// Like [`objects`], for another table in the same format.
pub fn objects_of(table: &str) -> Vec<Tree> {
    let entries = table::entries(table);
    let mut roles: Vec<Tree> = Vec::new();
    let mut bindings: Vec<Tree> = Vec::new();

    for entry in entries {
        match entry {
            BootstrapObject::Role(role) => roles.push(role_tree(role)),
            BootstrapObject::Binding(binding) => bindings.push(binding_tree(binding)),
        }
    }

    aggregate(&mut roles);
    let is_cluster = |tree: &Tree| tree["metadata"]["namespace"].is_null();
    roles.sort_by_key(|tree| !is_cluster(tree));
    bindings.sort_by_key(|tree| !is_cluster(tree));
    roles.into_iter().chain(bindings).collect()
}

/// Returns the system namespaces without a status.
pub fn namespaces() -> Vec<Tree> {
    NAMESPACES
        .iter()
        .map(|name| {
            json!({
                "apiVersion": "v1",
                "kind": "Namespace",
                "metadata": {"name": name, "labels": {"kubernetes.io/metadata.name": name}},
                "spec": {"finalizers": ["kubernetes"]},
            })
        })
        .collect()
}

/// Returns the additional objects of an installed cluster: the binding of its administrators and the information for
/// joining nodes.
pub fn installed(server: &str, authority_pem: &str) -> Vec<Tree> {
    let mut objects = cluster_info(server, authority_pem);
    objects.push(cluster_admins_binding());
    objects
}

/// Returns `kube-public/cluster-info`, which anonymous users may read. It contains the address of the cluster and its
/// certificate authority. The bootstrap signer adds signatures made with the bootstrap tokens.
pub fn cluster_info(server: &str, authority_pem: &str) -> Vec<Tree> {
    const NAME: &str = "kontiki:bootstrap-signer-clusterinfo";
    let authority = base64::engine::general_purpose::STANDARD.encode(authority_pem);

    let kubeconfig = format!(
        "apiVersion: v1\nclusters:\n- cluster:\n    certificate-authority-data: {authority}\n    server: {server}\n  name: \"\"\ncontexts: null\ncurrent-context: \"\"\nkind: Config\nusers: null\n"
    );

    let metadata = |name: &str| json!({"name": name, "namespace": "kube-public"});

    vec![
        json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": metadata("cluster-info"),
            "data": {"kubeconfig": kubeconfig},
        }),
        json!({
            "apiVersion": API_VERSION,
            "kind": "Role",
            "metadata": metadata(NAME),
            "rules": [{
                "apiGroups": [""],
                "resourceNames": ["cluster-info"],
                "resources": ["configmaps"],
                "verbs": ["get"],
            }],
        }),
        json!({
            "apiVersion": API_VERSION,
            "kind": "RoleBinding",
            "metadata": metadata(NAME),
            "roleRef": {"apiGroup": GROUP, "kind": "Role", "name": NAME},
            "subjects": [{"apiGroup": GROUP, "kind": "User", "name": crate::users::ANONYMOUS}],
        }),
    ]
}

/// Binds the administrators of an installed server to the role `cluster-admin`, as kubeadm does.
fn cluster_admins_binding() -> Tree {
    json!({
        "apiVersion": API_VERSION,
        "kind": "ClusterRoleBinding",
        "metadata": {"name": crate::groups::CLUSTER_ADMINS},
        "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": GROUP, "kind": "Group", "name": crate::groups::CLUSTER_ADMINS}],
    })
}

/// Returns the rules of the ClusterRole `system:node`, which hold for every node regardless of its pods.
pub(crate) fn node_rules() -> &'static [PolicyRule] {
    static RULES: OnceLock<Vec<PolicyRule>> = OnceLock::new();

    RULES.get_or_init(|| {
        let is_node = |role: &BootstrapRole| role.namespace.is_none() && role.name == "system:node";

        let found = table::entries(table::TABLE)
            .into_iter()
            .find_map(|entry| match entry {
                BootstrapObject::Role(role) if is_node(&role) => Some(role.rules),
                _ => None,
            });

        found.expect("the table has system:node")
    })
}

/// Fills in the rules of aggregated roles. A role may aggregate another aggregated role, so that this repeats until
/// nothing changes. The roles of the table are nested three levels deep.
fn aggregate(roles: &mut [Tree]) {
    loop {
        let before = roles.to_vec();

        for role in roles.iter_mut() {
            let cluster_roles = before.iter().filter(|other| other["kind"] == "ClusterRole");

            if let Some(rules) = aggregated_rules(role, cluster_roles) {
                role["rules"] = rules.iter().map(PolicyRule::to_tree).collect();
            }
        }

        if before == roles {
            return;
        }
    }
}

fn role_tree(role: BootstrapRole) -> Tree {
    let kind = if role.namespace.is_some() {
        "Role"
    } else {
        "ClusterRole"
    };

    let mut tree = json!({
        "apiVersion": API_VERSION,
        "kind": kind,
        "metadata": metadata(role.namespace.as_deref(), &role.name),
        "rules": role.rules.iter().map(PolicyRule::to_tree).collect::<Vec<_>>(),
    });

    for target in &role.aggregated_to {
        tree["metadata"]["labels"][aggregation_label(target)] = "true".into();
    }

    if let Some(target) = &role.aggregates {
        let labels = json!({aggregation_label(target): "true"});
        tree["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": labels}]});
    }

    tree
}

fn binding_tree(binding: BootstrapBinding) -> Tree {
    let (kind, role_kind) = match binding.namespace {
        Some(_) => ("RoleBinding", "Role"),
        None => ("ClusterRoleBinding", "ClusterRole"),
    };

    let mut tree = json!({
        "apiVersion": API_VERSION,
        "kind": kind,
        "metadata": metadata(binding.namespace.as_deref(), &binding.name),
        "roleRef": {"apiGroup": GROUP, "kind": role_kind, "name": binding.role},
    });

    if !binding.subjects.is_empty() {
        tree["subjects"] = binding.subjects.iter().map(subject_tree).collect();
    }

    tree
}

fn subject_tree(subject: &SubjectRef) -> Tree {
    match subject {
        SubjectRef::User(name) => json!({"apiGroup": GROUP, "kind": "User", "name": name}),
        SubjectRef::Group(name) => json!({"apiGroup": GROUP, "kind": "Group", "name": name}),
        SubjectRef::ServiceAccount { namespace, name } => {
            json!({"kind": "ServiceAccount", "name": name, "namespace": namespace})
        }
    }
}

fn metadata(namespace: Option<&str>, name: &str) -> Tree {
    let mut metadata = json!({
        "name": name,
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
    });

    if let Some(namespace) = namespace {
        metadata["namespace"] = namespace.into();
    }

    metadata
}

fn aggregation_label(target: &str) -> String {
    format!("rbac.authorization.k8s.io/aggregate-to-{target}")
}

#[cfg(test)]
mod tests;
