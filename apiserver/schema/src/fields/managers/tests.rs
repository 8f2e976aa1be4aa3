//! Recorded writes with the resulting `managedFields`.

use json_tree::json;

use super::super::record::{FieldManager, decode_managers, encode_managers};
use super::*;

/// An object that is written several times. `write` returns the fields of each manager after the write.
struct Written {
    kind: (&'static str, &'static str),
    live: Option<Tree>,
    clock: u32,
}

impl Written {
    fn new(group: &'static str, kind: &'static str) -> Self {
        Self {
            kind: (group, kind),
            live: None,
            clock: 0,
        }
    }

    fn write_as(
        &mut self,
        manager: &str,
        subresource: &str,
        reset: &[&[&str]],
        body: Tree,
    ) -> Vec<(String, Tree)> {
        let (group, kind) = self.kind;
        let schema = crate::kind(group, "v1", kind).expect("a built-in kind");
        let mut new = body;
        crate::decode::conform(schema, &mut new).expect("of the kind");
        crate::default::built_in(schema, &mut new);

        let api_version = if group.is_empty() {
            "v1".to_owned()
        } else {
            format!("{group}/v1")
        };

        self.clock += 1;
        let time = format!("2025-01-01T00:00:{:02}Z", self.clock);
        let reset = FieldSet::of_fields(reset);

        let write = ManagedUpdate {
            manager,
            api_version: &api_version,
            subresource,
            time: &time,
            reset: &reset,
            others: &[],
        };

        update_managers(schema, self.live.as_ref(), &mut new, &write);
        new["metadata"]["uid"] = json!("u");
        self.live = Some(new.clone());
        let managers = decode_managers(&new["metadata"]["managedFields"]).expect("managers");

        managers
            .iter()
            .map(|manager| (manager.name.clone(), manager.fields.to_tree()))
            .collect()
    }

    fn write(&mut self, manager: &str, body: Tree) -> Vec<(String, Tree)> {
        self.write_as(manager, "", &[&["status"]], body)
    }
}

fn owned(pairs: &[(&str, Tree)]) -> Vec<(String, Tree)> {
    pairs
        .iter()
        .map(|(name, fields)| ((*name).to_owned(), fields.clone()))
        .collect()
}

#[test]
fn a_create_owns_what_it_sets() {
    let check = |kind: (&'static str, &'static str), body: Tree, fields: Tree| {
        assert_eq!(
            Written::new(kind.0, kind.1).write("replay", body),
            owned(&[("replay", fields)])
        );
    };

    check(
        ("", "ConfigMap"),
        json!({"metadata": {"name": "a", "labels": {"app": "x"}, "annotations": {"note": "1"}}, "data": {"k": "v", "e": ""}}),
        json!({"f:data": {".": {}, "f:e": {}, "f:k": {}}, "f:metadata": {"f:annotations": {".": {}, "f:note": {}}, "f:labels": {".": {}, "f:app": {}}}}),
    );

    check(
        ("", "ConfigMap"),
        json!({"metadata": {"name": "b", "generateName": "gen-"}}),
        json!({"f:metadata": {"f:generateName": {}}}),
    );

    check(
        ("", "PodTemplate"),
        json!({"metadata": {"name": "t"}, "template": {"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [
            {"name": "a", "image": "a:1", "ports": [{"containerPort": 80, "name": "http"}], "env": [{"name": "A", "value": "1"}], "args": ["x"]}]}}}),
        json!({"f:template": {"f:metadata": {"f:labels": {".": {}, "f:a": {}}}, "f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {
            ".": {}, "f:args": {}, "f:env": {".": {}, "k:{\"name\":\"A\"}": {".": {}, "f:name": {}, "f:value": {}}}, "f:image": {}, "f:name": {},
            "f:ports": {".": {}, "k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}, "f:name": {}, "f:protocol": {}}}, "f:resources": {}}}}}}),
    );

    check(
        ("", "Service"),
        json!({"metadata": {"name": "s"}, "spec": {"clusterIP": "None", "ports": [{"name": "a", "port": 53, "protocol": "UDP", "targetPort": 53}], "selector": {"s": "1"}}}),
        json!({"f:spec": {"f:clusterIP": {}, "f:ports": {".": {}, "k:{\"port\":53,\"protocol\":\"UDP\"}": {".": {}, "f:name": {}, "f:port": {}, "f:protocol": {}, "f:targetPort": {}}}, "f:selector": {}}}),
    );

    check(
        ("apps", "Deployment"),
        json!({"metadata": {"name": "d"}, "spec": {"replicas": 1, "selector": {"matchLabels": {"a": "b"}}, "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%"}}}}),
        json!({"f:spec": {"f:replicas": {}, "f:selector": {}, "f:strategy": {"f:rollingUpdate": {".": {}, "f:maxSurge": {}}, "f:type": {}}}}),
    );
}

#[test]
fn the_writer_becomes_the_owner_of_changed_fields() {
    let mut map = Written::new("", "ConfigMap");

    map.write(
        "mine",
        json!({"metadata": {"name": "fm", "annotations": {"x": "1"}}, "data": {"k": "v", "l": "w"}}),
    );

    let got = map.write(
        "other",
        json!({"metadata": {"name": "fm"}, "data": {"k": "v", "l": "changed", "m": "new"}}),
    );

    assert_eq!(
        got,
        owned(&[
            ("mine", json!({"f:data": {".": {}, "f:k": {}}})),
            ("other", json!({"f:data": {"f:l": {}, "f:m": {}}}))
        ])
    );

    let got = map.write("third", json!({"metadata": {"name": "fm", "finalizers": ["example.com/f"], "labels": {"a": "b"}}, "data": {"k": "v", "l": "again", "m": "new"}}));
    let third = json!({"f:data": {"f:l": {}}, "f:metadata": {"f:finalizers": {".": {}, "v:\"example.com/f\"": {}}, "f:labels": {".": {}, "f:a": {}}}});

    assert_eq!(
        got,
        owned(&[
            ("mine", json!({"f:data": {".": {}, "f:k": {}}})),
            ("other", json!({"f:data": {"f:m": {}}})),
            ("third", third)
        ])
    );

    let got = map.write("third", json!({"metadata": {"name": "fm", "finalizers": ["example.com/f"], "labels": {"a": "c"}}, "data": {"k": "v", "l": "again", "m": "newer"}}));
    let third = json!({"f:data": {"f:l": {}, "f:m": {}}, "f:metadata": {"f:finalizers": {".": {}, "v:\"example.com/f\"": {}}, "f:labels": {".": {}, "f:a": {}}}});

    assert_eq!(
        got,
        owned(&[
            ("mine", json!({"f:data": {".": {}, "f:k": {}}})),
            ("third", third)
        ])
    );
}

#[test]
fn a_write_without_changes_keeps_the_managers() {
    let mut map = Written::new("", "ConfigMap");
    let body = json!({"metadata": {"name": "a"}, "data": {"k": "v"}});
    map.write("mine", body.clone());
    let before = map.live.clone();
    map.write("other", body);
    assert_eq!(map.live, before);
}

#[test]
fn the_status_has_no_owner_on_the_main_resource() {
    let mut deployment = Written::new("apps", "Deployment");
    let spec = json!({"replicas": 1});

    deployment.write(
        "a",
        json!({"metadata": {"name": "d"}, "spec": spec, "status": {"replicas": 7}}),
    );

    let status = json!({"metadata": {"name": "d"}, "spec": spec, "status": {"replicas": 8, "conditions": [{"type": "Available", "status": "True"}]}});
    let got = deployment.write_as("b", "status", &[&["spec"], &["metadata"]], status);
    let fields = json!({"f:status": {"f:replicas": {}, "f:conditions": {".": {}, "k:{\"type\":\"Available\"}": {".": {}, "f:lastTransitionTime": {}, "f:lastUpdateTime": {}, "f:status": {}, "f:type": {}}}}});
    assert_eq!(got[1], ("b".to_owned(), fields));
    assert_eq!(got[0].0, "a");

    assert_eq!(
        deployment
            .live
            .as_ref()
            .and_then(|live| live.pointer("/metadata/managedFields/1/subresource")),
        Some(&json!("status"))
    );
}

#[test]
fn clients_can_edit_and_remove_the_managers() {
    let mut map = Written::new("", "ConfigMap");
    map.write("mine", json!({"metadata": {"name": "a"}, "data": {"k": "v"}}));

    let kept = map.write(
        "other",
        json!({"metadata": {"name": "a", "managedFields": [{"operation": "Foo"}]}, "data": {"k": "v"}}),
    );

    assert_eq!(kept, owned(&[("mine", json!({"f:data": {".": {}, "f:k": {}}}))]));
    let edited = json!([{"manager": "me", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {"f:k": {}}}}]);

    let got = map.write(
        "other",
        json!({"metadata": {"name": "a", "managedFields": edited}, "data": {"k": "v"}}),
    );

    assert_eq!(got, owned(&[("me", json!({"f:data": {"f:k": {}}}))]));

    for reset in [json!([{}]), json!([])] {
        assert_eq!(
            map.write(
                "other",
                json!({"metadata": {"name": "a", "managedFields": reset}, "data": {"k": "w"}})
            ),
            vec![]
        );

        assert_eq!(
            map.write("other", json!({"metadata": {"name": "a"}, "data": {"k": "x"}})),
            vec![]
        );
    }
}

#[test]
fn the_fields_that_a_client_sends_are_read_as_in_upstream() {
    let check = |sent: Tree, manager: &str, expected: Tree| {
        let mut pod = Written::new("", "Pod");
        pod.write("mine", json!({"metadata": {"name": "a", "finalizers": ["x"]}}));
        let mut edited = pod.live.clone().expect("written");
        let kept = edited["metadata"]["managedFields"][0]["fieldsV1"].take();
        edited["metadata"]["managedFields"][0]["fieldsV1"] = sent;
        edited["metadata"]["managedFields"][0]["manager"] = json!("me");
        let expected = if expected.is_null() { kept } else { expected };
        assert_eq!(pod.write("other", edited), owned(&[(manager, expected)]));
    };

    check(
        json!({"f:spec": {"v:1.0": {}}}),
        "me",
        json!({"f:spec": {"v:1": {}}}),
    );

    check(
        json!({"f:spec": {"f:nodeSelector": {"f:a": {}}}}),
        "me",
        json!({"f:spec": {"f:nodeSelector": {}}}),
    );

    // The entry is invalid, so the stored one remains.
    check(json!({"f:spec": 1}), "mine", Tree::Null);
}

#[test]
fn a_create_cannot_claim_fields_for_other_managers() {
    let mut map = Written::new("", "ConfigMap");
    let claimed = json!([{"manager": "me", "operation": "Update", "apiVersion": "v1", "time": "2001-01-01T00:00:00Z", "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {"f:k": {}}}}]);

    let got = map.write(
        "replay",
        json!({"metadata": {"name": "mf", "managedFields": claimed}, "data": {"k": "v"}}),
    );

    assert_eq!(got, owned(&[("replay", json!({"f:data": {".": {}, "f:k": {}}}))]));
}

#[test]
fn the_oldest_managers_are_merged() {
    let mut map = Written::new("", "ConfigMap");
    let mut data = JsonObject::new();
    let mut got = Vec::new();

    for number in 0..12 {
        data.insert(format!("k{number:02}"), json!("v"));

        got = map.write(
            &format!("u{number:02}"),
            json!({"metadata": {"name": "an"}, "data": data}),
        );
    }

    let names: Vec<&str> = got.iter().map(|(name, _)| name.as_str()).collect();

    assert_eq!(
        names,
        [
            "ancient-changes",
            "u03",
            "u04",
            "u05",
            "u06",
            "u07",
            "u08",
            "u09",
            "u10",
            "u11"
        ]
    );

    assert_eq!(
        got[0].1,
        json!({"f:data": {".": {}, "f:k00": {}, "f:k01": {}, "f:k02": {}}})
    );
}

/// A manager that is older than the entry for merged managers remains separate until it is merged, too.
#[test]
fn a_manager_older_than_the_merged_entry_remains() {
    let manager = |name: &str, time: u32| FieldManager {
        name: name.to_owned(),
        operation: ManagerOperation::Update,
        api_version: "v1".to_owned(),
        subresource: String::new(),
        time: Some(format!("2025-01-01T00:00:{time:02}Z")),
        fields: FieldSet::of_fields(&[&["data", name]]),
    };

    let mut managers = vec![manager("old", 1), manager(ANCIENT, 2)];
    managers.extend((3..12).map(|number| manager(&format!("u{number:02}"), number)));
    let stored = encode_managers(managers);
    let mut records = record::stored(Some(&stored), None);
    cap(&mut records);
    let managers = decode_managers(&record::encode(records)).expect("managers");
    let names: Vec<&str> = managers.iter().map(|manager| manager.name.as_str()).collect();

    assert_eq!(
        names,
        [
            "old", ANCIENT, "u04", "u05", "u06", "u07", "u08", "u09", "u10", "u11"
        ]
    );

    assert_eq!(
        managers[1].fields.to_tree(),
        json!({"f:data": {"f:ancient-changes": {}, "f:u03": {}}})
    );
}

#[test]
fn an_unnamed_writer_is_unknown() {
    let got = Written::new("", "ConfigMap").write("", json!({"metadata": {"name": "a"}, "data": {"k": "v"}}));
    assert_eq!(got[0].0, "unknown");
}
