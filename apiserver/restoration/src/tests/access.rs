//! Going back in time does not bring back access.

use super::identities::{system, token};
use super::*;

fn namespace(labels: Value) -> Stored {
    object("namespaces/shop n", json!({"metadata": {"labels": labels}}))
}

fn version(head: &str, spec: &str) -> Stored {
    object(head, json!({"spec": spec}))
}

/// A namespace before and after its access was narrowed.
fn narrowed() -> [Vec<Stored>; 2] {
    let selector = json!({"namespaceSelector": {"matchLabels": {"trusted": "yes"}}});
    let neighbour = object(
        "networkpolicies/in i",
        json!({"spec": {"ingress": [{"from": [selector]}]}}),
    );
    let neighbour = moved(neighbour, "other");

    let then = vec![
        namespace(json!({"team": "a", "trusted": "yes"})),
        version("configmaps/c c", "good"),
        plain("networkpolicies/allow a"),
        plain("rolebindings/departed d"),
        version("roles/r r", "wide"),
        neighbour.clone(),
    ];

    let now = vec![
        namespace(json!({"team": "b", "pod-security.kubernetes.io/enforce": "restricted"})),
        version("configmaps/c c", "bad"),
        plain("networkpolicies/deny y"),
        plain("rolebindings/arrived v"),
        version("roles/r r", "narrow"),
        neighbour,
    ];

    [then, now]
}

fn restored_cluster(then: &[Stored], later: &[Stored]) -> Outcome {
    let [then, later] = [then, later].map(view);
    let state = |view| StateAtRevision { view, open: &open };
    let plan = later_access(state(&then), state(&later), &|| "new".to_owned());

    Outcome::of(plan, &then, &then)
}

#[test]
fn a_namespace_keeps_its_bindings_roles_and_policies() {
    let [then, now] = narrowed();

    run(RestoreMode::Restore, EVERYTHING, &then, &now).is(&[
        "updates configmaps/c",
        "keeps networkpolicies/deny",
        "keeps rolebindings/arrived",
        "keeps roles/r",
        "lists networkpolicies/allow",
        "lists networkpolicies/deny",
        "lists rolebindings/arrived",
        "lists rolebindings/departed",
        "lists roles/r",
    ]);

    run(RestoreMode::Restore, "rolebindings/departed", &then, &now).is(&["creates rolebindings/departed"]);

    run(RestoreMode::Undelete, EVERYTHING, &then[3..4], &now)
        .is(&["warning: rolebindings/departed is left out…kontiki undelete -n shop"]);
}

#[test]
fn the_default_levels_of_pod_security_stay() {
    let settings = |data| [system("configmaps/kontiki-settings s", json!({"data": data}))];
    let then = settings(json!({"history-age": "1d"}));
    let now = settings(json!({"history-age": "2d", "pod-security": "restricted"}));
    let kept = json!({"history-age": "1d", "pod-security": "restricted"});

    for outcome in [
        run(RestoreMode::Restore, EVERYTHING, &then, &now),
        restored_cluster(&then, &now),
    ] {
        let outcome = outcome.is(&[
            "updates configmaps/kontiki-settings",
            "lists configmaps/kontiki-settings",
        ]);

        assert_eq!(outcome.written[&crate::records::settings_key()]["data"], kept);
    }
}

#[test]
fn policies_return_to_a_namespace_without_any() {
    let [then, now] = narrowed();

    run(RestoreMode::Restore, EVERYTHING, &then[2..3], &now[..1]).is(&["creates networkpolicies/allow"]);
}

#[test]
fn a_restored_cluster_has_the_later_bindings_roles_policies_and_labels() {
    let [then, later] = narrowed();
    let labels = json!({"team": "a", "pod-security.kubernetes.io/enforce": "restricted"});

    restored_cluster(&then, &later)
        .is(&[
            "updates namespaces/shop",
            "deletes networkpolicies/allow",
            "creates networkpolicies/deny",
            "creates rolebindings/arrived",
            "deletes rolebindings/departed",
            "updates roles/r",
            "lists rolebindings/arrived",
            "lists rolebindings/departed",
            "lists roles/r",
            "lists networkpolicies/allow",
            "lists networkpolicies/deny",
            "lists namespaces/shop",
        ])
        .has("roles/r", "/spec", json!("narrow"))
        .has("namespaces/shop", "/metadata/labels", labels);

    restored_cluster(&then, &[]).is(&[]);
}

#[test]
fn a_restored_cluster_has_the_later_admission_unless_its_webhook_is_missing() {
    let hook = |head: &str, config: Value| object(head, json!({"webhooks": [{"clientConfig": config}]}));

    let later = [
        plain("validatingadmissionpolicies/new p"),
        hook(
            "validatingwebhookconfigurations/outside o",
            json!({"url": "https://policy.example"}),
        ),
        hook(
            "validatingwebhookconfigurations/inside i",
            json!({"service": {"namespace": "shop", "name": "s"}}),
        ),
        plain("services/s s"),
    ];

    restored_cluster(&[plain("validatingadmissionpolicies/deleted d")], &later).is(&[
        "creates validatingadmissionpolicies/new",
        "creates validatingwebhookconfigurations/outside",
        "lists validatingadmissionpolicies/new",
        "lists validatingwebhookconfigurations/outside",
    ]);
}

#[test]
fn a_restored_cluster_refuses_the_tokens_that_were_revoked_later() {
    let then = [
        plain("serviceaccounts/robot a"),
        token("s", "a", "leaked"),
        owned(plain("configmaps/c c"), "v1 ServiceAccount robot a"),
        system(
            "secrets/bootstrap-token-a b",
            json!({"type": "bootstrap.kubernetes.io/token"}),
        ),
    ];

    restored_cluster(&then, &[system("secrets/kontiki-server-token t", json!({}))])
        .is(&[
            "updates configmaps/c",
            "deletes secrets/bootstrap-token-a",
            "creates secrets/kontiki-server-token",
            "updates secrets/robot",
            "updates serviceaccounts/robot",
            "warning: secrets/bootstrap-token-a in kube-system is left out",
            "warning: serviceaccounts/robot in shop gets a new uid",
            "warning: secrets/robot in shop gets a new token",
        ])
        .has("serviceaccounts/robot", "/metadata/uid", json!("new"))
        .has("configmaps/c", "/metadata/ownerReferences/0/uid", json!("new"))
        .has("secrets/robot", "/data", Value::Null);

    restored_cluster(
        &then[..2],
        &[plain("serviceaccounts/robot b"), token("t", "b", "fresh")],
    )
    .has("serviceaccounts/robot", "/metadata/uid", json!("b"))
    .has("secrets/robot", "/data/token", json!("fresh"));

    restored_cluster(&then, &then).is(&[]);
}
