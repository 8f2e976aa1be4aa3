//! Tokens, permissions, and records.

use super::*;

pub(super) fn token(uid: &str, account: &str, token: &str) -> Stored {
    let annotations =
        json!({"kubernetes.io/service-account.name": "robot", "kubernetes.io/service-account.uid": account});

    let tree = json!({"type": "kubernetes.io/service-account-token", "metadata": {"annotations": annotations}, "data": {"token": token}});
    object(&format!("secrets/robot {uid}"), tree)
}

pub(super) fn system(head: &str, tree: Value) -> Stored {
    moved(object(head, tree), "kube-system")
}

#[test]
fn the_token_of_a_secret_stays_revoked() {
    let account = plain("serviceaccounts/robot a");
    let name = "secrets/robot";
    let then = [account.clone(), token("s", "a", "leaked")];

    for mode in [RestoreMode::Restore, RestoreMode::Undelete] {
        let outcome = run(mode, name, &then, std::slice::from_ref(&account))
            .is(&["creates secrets/robot", "warning: secrets/robot gets a new token"]);

        let outcome = outcome.has(name, "/data", Value::Null);
        assert!(outcome.written[&key(name)]["metadata"]["annotations"]["kontiki.local/token-id"].is_string());
        run(mode, name, &then, &[]).is(&["refused: …a token of serviceaccounts/robot, which is gone"]);
    }

    let now = [plain("serviceaccounts/robot b"), token("t", "b", "fresh")];
    let kept = "warning: secrets/robot keeps its present token";
    run(RestoreMode::Restore, EVERYTHING, &then, &now).is(&[kept]);

    run(RestoreMode::Revert, name, &then, &now)
        .is(&[
            "updates secrets/robot",
            "warning: secrets/robot gets the content",
            kept,
        ])
        .has(name, "/data/token", json!("fresh"));
}

#[test]
fn what_a_token_can_be_bound_to_gets_a_new_uid() {
    let namespace = [plain("namespaces/shop n")];

    let then = [
        plain("pods/p p"),
        plain("secrets/s s"),
        plain("serviceaccounts/a a"),
        owned(plain("configmaps/c c"), "v1 ServiceAccount a a"),
    ];

    run(RestoreMode::Restore, EVERYTHING, &then, &namespace)
        .is(&[
            "creates configmaps/c",
            "creates pods/p",
            "creates secrets/s",
            "creates serviceaccounts/a",
            "warning: serviceaccounts/a gets a new uid",
        ])
        .has("pods/p", "/metadata/uid", json!("new-0"))
        .has("secrets/s", "/metadata/uid", json!("new-1"))
        .has("serviceaccounts/a", "/metadata/uid", json!("new-2"))
        .has("configmaps/c", "/metadata/uid", json!("c"))
        .has("configmaps/c", "/metadata/ownerReferences/0/uid", json!("new-2"));

    run(RestoreMode::Restore, EVERYTHING, &then, &[]).has("secrets/s", "/metadata/uid", json!("s"));

    run(RestoreMode::Restore, "nodes/n", &[plain("nodes/n n")], &[])
        .is(&["creates nodes/n", "warning: nodes/n …may join again"])
        .has("nodes/n", "/metadata/uid", json!("new-0"));
}

#[test]
fn join_tokens_and_records_of_the_servers_do_not_go_back() {
    let keys = |state| {
        system(
            "configmaps/kontiki-signing-keys k",
            json!({"data": {"state": state}}),
        )
    };

    let then = [
        keys("old"),
        system("leases/kontiki-token-a l", json!({})),
        system(
            "secrets/bootstrap-token-a b",
            json!({"type": "bootstrap.kubernetes.io/token"}),
        ),
    ];

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &then,
        &[keys("new"), system("secrets/kontiki-invitation-b i", json!({}))],
    )
    .is(&[
        "keeps configmaps/kontiki-signing-keys",
        "keeps secrets/kontiki-invitation-b",
        "warning: leases/kontiki-token-a is left out",
        "warning: secrets/bootstrap-token-a is left out…kontiki token create",
    ]);

    for mode in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(
            mode,
            "certificatesigningrequests/c",
            &[plain("certificatesigningrequests/c c")],
            &[],
        )
        .is(&["refused: "]);
    }
}

#[test]
fn permissions_that_return_and_restrictions_that_go_are_announced() {
    let binding = |users: &[&str]| {
        let subjects: Value = users
            .iter()
            .map(|name| json!({"kind": "User", "name": name}))
            .collect();

        object(
            "rolebindings/b b",
            json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": subjects}),
        )
    };

    let role = |verbs: &[&str]| {
        object(
            "roles/r r",
            json!({"rules": [{"verbs": verbs, "resources": ["secrets"]}]}),
        )
    };

    let wide = [binding(&["ann", "bob"]), role(&["get", "delete"])];
    let narrow = [binding(&["ann"]), role(&["get"])];

    let gains = [
        "warning: rolebindings/b grants the Role r to User bob again",
        "warning: roles/r grants get,delete on secrets again",
    ];

    run(RestoreMode::Restore, EVERYTHING, &wide, &narrow).is(&[
        "updates rolebindings/b",
        "updates roles/r",
        gains[0],
        gains[1],
    ]);
    run(RestoreMode::Restore, EVERYTHING, &narrow, &wide).is(&["updates rolebindings/b", "updates roles/r"]);
    run(RestoreMode::Revert, "rolebindings/b", &wide, &narrow).is(&["updates rolebindings/b", gains[0]]);
    run(RestoreMode::Undelete, "roles/r", &wide, &[]).is(&["creates roles/r", gains[1]]);

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &[],
        &[plain("networkpolicies/deny d")],
    )
    .is(&[
        "deletes networkpolicies/deny",
        "warning: networkpolicies/deny …no longer restricts traffic",
    ]);

    let guarded = object(
        "namespaces/shop n",
        json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}}),
    );

    run(
        RestoreMode::Revert,
        "namespaces/shop",
        &[plain("namespaces/shop n")],
        &[guarded],
    )
    .is(&[
        "updates namespaces/shop",
        "warning: namespaces/shop no longer restricts pods",
    ]);
}

#[test]
fn evidence_stays() {
    let event = |name: &str, count: u8| object(&format!("events/{name} {name}"), json!({"count": count}));
    let then = [event("expired", 1), event("repeated", 1)];
    let now = [event("repeated", 2), event("outage", 1), plain("leases/l l")];
    run(RestoreMode::Restore, EVERYTHING, &then, &now).is(&["keeps leases/l"]);
    run(RestoreMode::Restore, "events/expired", &then, &now).is(&["creates events/expired"]);

    let record = object(
        "secrets/v3 s",
        json!({"metadata": {"labels": {"owner": "helm", "name": "web", "version": "3"}}}),
    );

    run(RestoreMode::Restore, EVERYTHING, &[], &[record]).is(&[
        "deletes secrets/v3",
        "warning: secrets/v3 …Helm forgets revision 3 of the release web",
    ]);
}

#[test]
fn a_copy_stays_confined() {
    let settings = |of: &str| system("configmaps/kontiki-settings s", json!({"data": {"copy-of": of}}));

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &[settings(""), plain("cronjobs/c c")],
        &[settings("original")],
    )
    .is(&[
        "keeps configmaps/kontiki-settings",
        "creates cronjobs/c",
        "warning: cronjobs/c is suspended",
    ]);
}

#[test]
fn settings_from_before_an_upgrade_keep_the_tokens_of_pods_as_they_are() {
    let settings = |data| system("configmaps/kontiki-settings s", json!({"data": data}));
    let upgraded = || settings(json!({"history-age": "2d", "extend-token-expiration": "true"}));
    let earlier = settings(json!({"history-age": "1d"}));

    run(RestoreMode::Restore, EVERYTHING, &[earlier], &[upgraded()]).is(&[
        "updates configmaps/kontiki-settings",
        "warning: configmaps/kontiki-settings keeps extend-token-expiration=true",
    ]);

    run(RestoreMode::Restore, EVERYTHING, &[], &[upgraded()]).is(&["keeps configmaps/kontiki-settings"]);
}

#[test]
fn a_restored_cluster_says_what_is_valid_again() {
    let finished = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});

    let then = view(&[plain("jobs/j j"), plain("nodes/gone g"), plain("secrets/other o")]);

    let later = view(&[object("jobs/j j", finished), plain("networkpolicies/deny d")]);

    let warnings = revived(
        StateAtRevision {
            view: &then,
            open: &open,
        },
        StateAtRevision {
            view: &later,
            open: &open,
        },
    );

    Outcome::of(
        RestorationPlan {
            warnings,
            ..RestorationPlan::default()
        },
        &then,
        &later,
    )
    .is(&[
        "warning: jobs/j in shop runs again",
        "warning: networkpolicies/deny in shop goes",
        "warning: nodes/gone was deleted later",
    ]);
}
