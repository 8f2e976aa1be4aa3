//! Custom resources whose definitions have changed, owners, and addresses.

use super::*;

const DEFINITION: &str = "customresourcedefinitions/widgets.example.com";
const MODES: [RestoreMode; 2] = [RestoreMode::Restore, RestoreMode::Undelete];

/// The first version is that of the storage. Widgets have `spec.size`, up to 9.
fn definition(versions: &str, stored: &str) -> Stored {
    let spec = json!({"type": "object", "properties": {"size": {"type": "integer", "maximum": 9}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let version = |(at, name): (usize, &str)| json!({"name": name, "served": true, "storage": at == 0, "schema": schema});
    let names = json!({"kind": "Widget", "plural": "widgets"});

    let spec = json!({
        "group": "example.com", "scope": "Namespaced", "names": names, "conversion": {"strategy": "None"},
        "versions": versions.split(' ').enumerate().map(version).collect::<Value>(),
    });

    let status = json!({
        "acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}],
        "storedVersions": stored.split(' ').collect::<Value>(),
    });

    object(
        &format!("{DEFINITION} d"),
        json!({"metadata": {"generation": 2}, "spec": spec, "status": status}),
    )
}

/// Makes a definition stop serving its second version.
fn second_version_unserved((key, mut tree): Stored) -> Stored {
    tree["spec"]["versions"][1]["served"] = json!(false);
    (key, tree)
}

fn with((key, mut tree): Stored, path: &str, value: &str) -> Stored {
    api_objects::tree::set(&mut tree, path, value);
    (key, tree)
}

fn widget(version: &str, spec: Value) -> Stored {
    object(
        "widgets/w w",
        json!({"apiVersion": format!("example.com/{version}"), "kind": "Widget", "spec": spec}),
    )
}

fn old() -> [Stored; 2] {
    [definition("v0", "v0"), widget("v0", json!({"size": 1}))]
}

#[test]
fn a_version_that_is_gone_is_converted_in_every_way() {
    let converted = "warning: widgets/w is converted from v0 to v1";

    for mode in MODES {
        for now in [
            definition("v1", "v1"),
            second_version_unserved(definition("v1 v0", "v1")),
        ] {
            run(mode, EVERYTHING, &old(), &[now])
                .is(&["creates widgets/w", converted])
                .has("widgets/w", "/apiVersion", json!("example.com/v1"));
        }

        run(mode, EVERYTHING, &old(), &[definition("v1 v0", "v0 v1")]).is(&["creates widgets/w"]);
    }

    for mode in [RestoreMode::Restore, RestoreMode::Revert] {
        run(
            mode,
            "widgets/w",
            &old(),
            &[definition("v1", "v1"), widget("v1", json!({"size": 2}))],
        )
        .is(&["updates widgets/w", converted])
        .has("widgets/w", "/spec/size", json!(1));
    }

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &old(),
        &[definition("v1", "v1"), widget("v1", json!({"size": 1}))],
    )
    .is(&[]);

    let source = view(&[definition("v1", "v1"), widget("v0", json!({"size": 1}))]);

    Outcome::of(
        imported(StateAtRevision {
            view: &source,
            open: &open,
        }),
        &source,
        &source,
    )
    .is(&["updates widgets/w", converted]);
}

#[test]
fn an_object_that_its_definition_cannot_take_is_left_out_or_refused() {
    let now = definition("v1", "v1");

    let cases = [
        (vec![], "is gone"),
        (
            vec![with(now.clone(), "spec.conversion.strategy", "Webhook")],
            "only the webhook",
        ),
        (
            vec![with(now.clone(), "spec.scope", "Cluster")],
            "another kind or scope",
        ),
        (
            vec![with(now.clone(), "status.acceptedNames.kind", "Gadget")],
            "another kind or scope",
        ),
        (
            vec![with(now.clone(), "metadata.deletionTimestamp", NOW)],
            "is being deleted",
        ),
    ];

    for mode in MODES {
        for (now, why) in &cases {
            run(mode, EVERYTHING, &old(), now).is(&[&format!("warning: widgets/w is left out…{why}")]);

            run(mode, "widgets/w", &old(), now)
                .is(&[&format!("refused: widgets.example.com/w cannot come back…{why}")]);
        }

        for (spec, why) in [
            (json!({"colour": "red"}), "lacks the fields spec.colour"),
            (json!({"size": 10}), "refuses it"),
        ] {
            run(
                mode,
                EVERYTHING,
                &[widget("v0", spec)],
                std::slice::from_ref(&now),
            )
            .is(&[&format!("warning: widgets/w is left out…{why}")]);
        }

        run(
            mode,
            EVERYTHING,
            &[widget("v1", json!({"size": 1, "colour": "red"}))],
            std::slice::from_ref(&now),
        )
        .is(&[
            "creates widgets/w",
            "warning: widgets/w loses the fields spec.colour",
        ]);
    }

    // An unchanged definition has kept the object although its schema refuses it.
    run(
        RestoreMode::Restore,
        EVERYTHING,
        &[now.clone(), widget("v1", json!({"size": 10}))],
        &[now],
    )
    .is(&["creates widgets/w"]);
}

#[test]
fn a_restore_stores_no_version_that_an_administrator_may_remove() {
    let webhook = |stored| {
        [with(
            definition("v1 v0", stored),
            "spec.conversion.strategy",
            "Webhook",
        )]
    };

    run(RestoreMode::Restore, EVERYTHING, &old(), &webhook("v0 v1")).is(&["creates widgets/w"]);
    run(RestoreMode::Restore, EVERYTHING, &old(), &webhook("v1")).is(&["warning: widgets/w is left out"]);
    run(RestoreMode::Undelete, EVERYTHING, &old(), &webhook("v1")).is(&["creates widgets/w"]);
}

#[test]
fn a_definition_keeps_the_versions_of_present_objects() {
    let present = widget("v1", json!({}));
    let refusal = "refused: …had no version v1";

    run(
        RestoreMode::Revert,
        DEFINITION,
        &old(),
        &[definition("v1", "v1"), present.clone()],
    )
    .is(&[refusal]);

    for mode in MODES {
        run(mode, DEFINITION, &old(), std::slice::from_ref(&present)).is(&[refusal]);
    }

    run(
        RestoreMode::Restore,
        DEFINITION,
        &[definition("v0 v1", "v0")],
        &[present],
    )
    .has(DEFINITION, "/status/storedVersions", json!(["v0", "v1"]));
}

#[test]
fn the_garbage_collector_leaves_what_comes_back() {
    let then = [owned(plain("configmaps/c c"), "example.com/v0 Widget w w")];
    let owner = widget("v1", json!({}));
    let lost = "warning: configmaps/c comes back without its owners…Widget w";

    let gone = [
        vec![],
        vec![definition("v1", "v1")],
        vec![
            definition("v1", "v1"),
            with(owner.clone(), "metadata.uid", "other"),
        ],
        vec![
            definition("v1", "v1"),
            with(owner.clone(), "metadata.deletionTimestamp", NOW),
        ],
    ];

    for mode in MODES {
        for now in &gone {
            run(mode, "configmaps/c", &then, now)
                .is(&["creates configmaps/c", lost])
                .has("configmaps/c", "/metadata/ownerReferences", Value::Null);
        }

        run(
            mode,
            "configmaps/c",
            &then,
            &[definition("v1", "v1"), owner.clone()],
        )
        .is(&[
            "creates configmaps/c",
            "warning: configmaps/c has the controller Widget w",
        ])
        .has(
            "configmaps/c",
            "/metadata/ownerReferences/0/apiVersion",
            json!("example.com/v1"),
        );
    }

    let source = view(&[
        owned(plain("secrets/s s"), "v1 ConfigMap c c"),
        owned(plain("pods/p p"), "v1 ConfigMap c c"),
    ]);

    Outcome::of(
        imported(StateAtRevision {
            view: &source,
            open: &open,
        }),
        &source,
        &source,
    )
    .is(&[
        "updates secrets/s",
        "warning: pods/p is deleted by the garbage collector",
        "warning: secrets/s comes back without its owners",
    ]);
}

#[test]
fn the_dependents_of_a_replaced_owner_are_rescued_or_announced() {
    let of = |head, uid| owned(plain(head), &format!("apps/v1 StatefulSet db {uid}"));

    let then = [
        plain("statefulsets/db a"),
        of("persistentvolumeclaims/old c", "a"),
    ];

    let now = [
        plain("statefulsets/db b"),
        of("persistentvolumeclaims/old c", "b"),
        of("persistentvolumeclaims/new n", "b"),
        of("pods/db-0 p", "b"),
    ];

    for selection in [EVERYTHING, "statefulsets/db"] {
        run(RestoreMode::Restore, selection, &then, &now)
            .is(&[
                "collects persistentvolumeclaims/new",
                "updates persistentvolumeclaims/old",
                "collects pods/db-0",
                "updates statefulsets/db",
                "warning: persistentvolumeclaims/new is deleted by the garbage collector",
            ])
            .has(
                "persistentvolumeclaims/old",
                "/metadata/ownerReferences/0/uid",
                json!("a"),
            );
    }
}

fn service(head: &str, address: &str, port: u16, chosen: &str) -> Stored {
    let managers = json!([{"fieldsV1": {"f:spec": {format!("f:{chosen}"): {}}}}]);
    let spec = json!({"type": "NodePort", "clusterIP": address, "clusterIPs": [address], "ports": [{"port": 80, "nodePort": port}]});

    object(
        head,
        json!({"metadata": {"managedFields": managers}, "spec": spec}),
    )
}

#[test]
fn an_assigned_address_is_replaced_and_a_chosen_one_is_left_to_the_user() {
    let parent = json!({"resource": "services", "namespace": "other", "name": "rival"});

    let now = [
        object(
            "servicecidrs/kubernetes r",
            json!({"spec": {"cidrs": ["10.0.0.0/24"]}}),
        ),
        object("ipaddresses/10.0.0.5 i", json!({"spec": {"parentRef": parent}})),
        moved(service("services/rival r", "10.0.0.5", 30_005, "type"), "other"),
    ];

    let lines = [
        "creates services/web",
        "warning: services/web gets another address",
        "warning: services/web gets another node port",
    ];

    for then in [
        service("services/web w", "10.0.0.5", 30_005, "type"),
        service("services/web w", "10.1.0.5", 31_000, "nodePort"),
    ] {
        run(
            RestoreMode::Restore,
            EVERYTHING,
            std::slice::from_ref(&then),
            &now,
        )
        .is(&lines)
        .has("services/web", "/spec/clusterIPs", json!(["10.0.0.254"]))
        .has("services/web", "/spec/ports/0/nodePort", json!(30_100));

        run(RestoreMode::Undelete, EVERYTHING, &[then], &now)
            .is(&lines)
            .has(
                "services/web",
                "/spec",
                json!({"type": "NodePort", "ports": [{"port": 80}]}),
            );
    }

    let repeated = [
        &now[..],
        &[service("services/web w", "10.0.0.254", 30_100, "type")],
    ]
    .concat();

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &[service("services/web w", "10.0.0.5", 30_005, "type")],
        &repeated,
    )
    .is(&[
        "warning: services/web keeps its present address",
        "warning: services/web keeps its present node port 30100",
    ]);

    let chosen = [service("services/web w", "10.0.0.6", 30_005, "nodePort")];

    run(RestoreMode::Restore, EVERYTHING, &chosen, &now)
        .is(&["refused: services/web had the node port 30005, which services/other/rival has now"]);

    run(RestoreMode::Undelete, EVERYTHING, &chosen, &now)
        .is(&["refused: services/web had the node port 30005, which another Service has now"]);

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &[service("services/web w", "10.0.0.5", 30_006, "clusterIP")],
        &now,
    )
    .is(&["refused: services/web had 10.0.0.5"]);

    run(
        RestoreMode::Revert,
        "services/web",
        &chosen,
        &[service("services/web n", "10.0.0.7", 30_007, "type")],
    )
    .has("services/web", "/spec/clusterIP", json!("10.0.0.7"));
}

#[test]
fn a_running_service_keeps_the_address_of_its_load_balancer() {
    let balanced = |head| {
        object(
            head,
            json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}),
        )
    };

    let then = [balanced("services/web w")];
    run(RestoreMode::Restore, EVERYTHING, &then, &[]).is(&["creates services/web"]);

    run(RestoreMode::Undelete, EVERYTHING, &then, &[]).is(&[
        "creates services/web",
        "warning: services/web may get another load balancer address than",
    ]);

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &then,
        &[moved(balanced("services/rival r"), "other")],
    )
    .is(&[
        "creates services/web",
        "warning: services/web …another Service uses 192.0.2.1",
    ])
    .has("services/web", "/status/loadBalancer", json!({}));
}

#[test]
fn a_class_does_not_become_a_second_default() {
    let class = |head| {
        object(
            head,
            json!({"metadata": {"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}}),
        )
    };

    for mode in MODES {
        run(
            mode,
            "storageclasses/a",
            &[class("storageclasses/a a")],
            &[class("storageclasses/b b")],
        )
        .is(&[
            "creates storageclasses/a",
            "warning: storageclasses/a is no longer the default",
        ])
        .has("storageclasses/a", "/metadata/annotations", Value::Null);
    }
}
