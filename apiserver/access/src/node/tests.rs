//! The permissions of node `n1`, with upstream's messages.

use json_tree::{Value, json};

use super::restriction::{NodeRestrictionError, NodeWrite, RestrictedOperation, RestrictionObjects, admit};
use super::*;
use crate::Tree;
use crate::user::groups;

fn pod(name: &str, node: &str, extra: Value) -> Tree {
    let mut pod = json!({
        "kind": "Pod",
        "metadata": {"namespace": "ns", "name": name, "uid": format!("uid-{name}")},
        "spec": {"nodeName": node, "serviceAccountName": "second"},
    });

    for (field, value) in extra.as_object().expect("an object") {
        pod["spec"][field] = value.clone();
    }

    pod
}

#[derive(Default)]
struct Cluster {
    pods: Vec<Tree>,
    relations: NodeRelations,
}

impl Cluster {
    fn upsert(&mut self, object: &Tree) {
        self.remove(object);
        self.relations.upsert(object);

        self.pods
            .extend((object["kind"] == "Pod").then(|| object.clone()));
    }

    fn remove(&mut self, object: &Tree) {
        self.relations.remove(object);

        self.pods
            .retain(|pod| object["kind"] != "Pod" || pod["metadata"]["name"] != object["metadata"]["name"]);
    }
}

impl PodLookup for Cluster {
    fn is_bound(&self, node: &str, namespace: &str, name: &str) -> bool {
        let filter = PodFilter {
            namespace: Some(namespace),
            strings: &[name],
        };

        self.any(node, filter, &|pod| pod["metadata"]["name"] == name)
    }

    fn any(&self, node: &str, filter: PodFilter<'_>, test: &dyn Fn(&Tree) -> bool) -> bool {
        self.pods.iter().any(|pod| {
            pod["spec"]["nodeName"] == node
                && filter
                    .namespace
                    .is_none_or(|namespace| pod["metadata"]["namespace"] == namespace)
                && filter
                    .strings
                    .iter()
                    .any(|string| pod.to_string().contains(&json!(string).to_string()))
                && test(pod)
        })
    }
}

impl RelationGraph for Cluster {
    fn relates(&self, node: &str, kind: RelatedKind, namespace: &str, name: &str) -> bool {
        self.relations.relates_with(self, node, kind, (namespace, name))
    }

    fn serves_ingresses(&self, _: &str) -> bool {
        true
    }
}

fn relations() -> Cluster {
    let mut relations = Cluster::default();

    let own = pod(
        "own",
        "n1",
        json!({
            "volumes": [
                {"name": "s", "secret": {"secretName": "own-secret"}},
                {"name": "p", "persistentVolumeClaim": {"claimName": "claim"}},
                {"name": "e", "ephemeral": {}},
            ],
            "containers": [{"envFrom": [{"configMapRef": {"name": "own-map"}}]}],
            "imagePullSecrets": [{"name": "pull"}],
        }),
    );

    let foreign = pod(
        "foreign",
        "n2",
        json!({"volumes": [{"name": "s", "secret": {"secretName": "foreign-secret"}}]}),
    );

    let mut mirror = pod(
        "mirror",
        "n1",
        json!({"volumes": [{"name": "s", "secret": {"secretName": "mirror-secret"}}]}),
    );

    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});

    let volume = json!({
        "kind": "PersistentVolume",
        "metadata": {"name": "pv"},
        "spec": {
            "claimRef": {"namespace": "ns", "name": "claim"},
            "csi": {"nodePublishSecretRef": {"namespace": "storage", "name": "pv-secret"}},
        },
    });

    for object in [own, foreign, mirror, volume] {
        relations.upsert(&object);
    }

    for (name, provisioner, host, released) in [
        ("pvc-here", "kontiki.local/directory", "n1", None),
        ("pvc-far", "kontiki.local/directory", "n2", None),
        ("pvc-labelled", "kontiki.local/directory", "host", Some("n1/uid")),
        ("pvc-driver", "example.com", "n1", None),
    ] {
        let annotations =
            json!({"pv.kubernetes.io/provisioned-by": provisioner, "kontiki.local/released": released});

        let terms = json!([{"matchExpressions": [{"values": [host]}]}]);

        relations.upsert(&json!({
            "kind": "PersistentVolume",
            "metadata": {"name": name, "annotations": annotations},
            "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}},
        }));
    }

    relations
}

#[test]
fn a_node_reads_what_decides_about_its_directories() {
    for (asked, is_allowed) in [
        ("get persistentvolumes pvc-here", true),
        ("get persistentvolumes pvc-labelled", true),
        ("get persistentvolumes pvc-deleted", true),
        ("get persistentvolumes pvc-far", true),
        ("list persistentvolumes", false),
        ("watch persistentvolumes pvc-far", false),
        ("get persistentvolumes pvc-driver", false),
        ("update persistentvolumes pvc-here", false),
        ("get kube-system:configmaps kontiki-settings", true),
        ("update kube-system:configmaps kontiki-settings", false),
        ("get ns:configmaps kontiki-settings", false),
    ] {
        let decision = authorize(&relations(), &UserInfo::node("n1"), &request(asked));

        assert_eq!(
            matches!(decision, AuthorizationDecision::Allow(_)),
            is_allowed,
            "{asked}"
        );
    }
}

/// Parses `verb [namespace/]resource[.group][/sub] [name]`.
fn request(text: &str) -> RequestAttributes {
    let words: Vec<&str> = text.split(' ').collect();
    let (namespace, resource) = words[1].split_once(':').unwrap_or(("", words[1]));
    let (resource, sub) = resource.split_once('/').unwrap_or((resource, ""));
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    let name = words.get(2).copied().unwrap_or_default();

    RequestAttributes::resource(words[0], group, resource)
        .in_namespace(namespace)
        .subresource(sub)
        .named(name)
}

#[test]
fn a_node_reads_the_objects_of_its_pods() {
    let relations = relations();

    let check = |asked: &str, want: Result<(), &str>| {
        let got = match authorize(&relations, &UserInfo::node("n1"), &request(asked)) {
            AuthorizationDecision::Allow(_) => Ok(()),
            refused => Err(refused.reason().to_owned()),
        };

        assert_eq!(got, want.map_err(str::to_owned), "{asked}");
    };

    let unrelated = Err("no relationship found between node 'n1' and this object");
    check("get ns:secrets own-secret", Ok(()));
    check("watch ns:secrets own-secret", Ok(()));
    check("get ns:secrets pull", Ok(()));
    check("get ns:secrets foreign-secret", unrelated);
    check("get ns:secrets mirror-secret", unrelated);
    check("get storage:secrets pv-secret", Ok(()));
    check("get ns:configmaps own-map", Ok(()));
    check("get ns:configmaps nope", unrelated);
    check("list ns:secrets", Err("No Object name found"));

    check(
        "update ns:secrets own-secret",
        Err("can only read resources of this type"),
    );

    check("get ns:persistentvolumeclaims claim", Ok(()));
    check("get ns:persistentvolumeclaims own-e", Ok(()));
    check("patch ns:persistentvolumeclaims/status claim", Ok(()));
    check("get persistentvolumes pv", Ok(()));
    check("get persistentvolumes nope", unrelated);

    check(
        "list persistentvolumes",
        Err("can only get individual resources of this type"),
    );

    check("get ns:pods own", Ok(()));
    check("get ns:pods mirror", Ok(()));
    check("get ns:pods foreign", unrelated);

    check(
        "list ns:pods",
        Err("can only list/watch pods with spec.nodeName field selector"),
    );

    check("patch ns:pods own", Err(""));
    check("patch ns:pods/status foreign", Ok(()));
    check("create ns:pods/eviction own", Ok(()));
    check("get nodes n1", Ok(()));

    check(
        "get nodes n2",
        Err("node 'n1' cannot read 'n2', only its own Node object"),
    );

    check(
        "list nodes",
        Err("node 'n1' cannot read all nodes, only its own Node object"),
    );

    check("delete nodes n1", Err(""));
    check("patch nodes/status n2", Ok(()));
    check("create ns:serviceaccounts/token second", Ok(()));
    check("create ns:serviceaccounts/token default", unrelated);
    check("create kube-node-lease:leases.coordination.k8s.io", Ok(()));

    check(
        "update kube-node-lease:leases.coordination.k8s.io n2",
        Err("can only access node lease with the same name as the requesting node"),
    );

    check(
        "create ns:leases.coordination.k8s.io",
        Err("can only access leases in the \"kube-node-lease\" system namespace"),
    );

    check("get default:services kubernetes", Ok(()));
    check("create certificatesigningrequests.certificates.k8s.io", Ok(()));
    check("create ns:events", Ok(()));
    check("list ns:deployments.apps", Err(""));
}

#[test]
fn listing_pods_needs_a_selector_for_the_node() {
    let relations = relations();
    let mut asked = request("list pods");
    asked.fields = crate::rbac::parse_fields("spec.nodeName=n1").expect("a selector");
    assert!(authorize(&relations, &UserInfo::node("n1"), &asked).is_allowed());
    assert!(!authorize(&relations, &UserInfo::node("n2"), &asked).is_allowed());
}

#[test]
fn relations_are_updated_with_the_objects() {
    let mut relations = relations();
    let relates = |relations: &Cluster| relations.relates("n1", RelatedKind::Secret, "ns", "own-secret");

    let other = pod(
        "other",
        "n1",
        json!({"imagePullSecrets": [{"name": "own-secret"}]}),
    );

    relations.upsert(&other);
    relations.upsert(&other);
    relations.remove(&pod("own", "", json!({})));
    assert!(relates(&relations), "another pod refers to it");

    assert!(
        !relations.relates("n1", RelatedKind::Volume, "", "pv"),
        "the pod with the claim was deleted"
    );

    relations.remove(&other);
    assert!(!relates(&relations));
    relations.remove(&other);
}

#[test]
fn a_secret_of_several_volumes_is_related_while_one_of_them_has_a_claim_of_the_node() {
    let mut cluster = relations();

    let volume = |name: &str, namespace: &str| {
        let secret = json!({"namespace": "storage", "name": "shared"});
        let csi = json!({"nodePublishSecretRef": secret, "nodeStageSecretRef": secret});
        let spec = json!({"claimRef": {"namespace": namespace, "name": "own-e"}, "csi": csi});
        json!({"kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
    };

    let steps = [
        ("a", "other", false),
        ("b", "ns", true),
        ("c", "ns", true),
        ("b", "other", true),
        ("c", "", false),
    ];

    for (name, namespace, is_related) in steps {
        cluster.upsert(&volume(name, namespace));

        assert_eq!(
            cluster.relates("n1", RelatedKind::Secret, "storage", "shared"),
            is_related,
            "{name} {namespace}"
        );

        assert!(!cluster.relates("n2", RelatedKind::Secret, "storage", "shared"));
    }
}

#[test]
fn other_users_are_not_nodes() {
    let check = |user: UserInfo, want: Option<&str>| assert_eq!(identity(&user), want);
    check(UserInfo::node("n1"), Some("n1"));
    check(UserInfo::new("someone", &[groups::NODES]), None);
    check(UserInfo::new("system:node:n1", &[]), None);
    let nameless = UserInfo::new("system:node:", &[groups::NODES]);
    let decision = authorize(&NodeRelations::default(), &nameless, &request("get nodes n1"));
    assert_eq!(decision.reason(), "unknown node for user \"system:node:\"");
}

struct Fixture;

impl RestrictionObjects for Fixture {
    fn pod(&self, _: &str, name: &str) -> Option<Tree> {
        let volumes = json!([{"projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}]);

        match name {
            "own" => Some(pod("own", "n1", json!({"volumes": volumes}))),
            "foreign" => Some(pod("foreign", "n2", json!({}))),
            _ => None,
        }
    }

    fn node(&self, name: &str) -> Option<Tree> {
        (name == "n1").then(|| json!({"metadata": {"name": "n1", "uid": "node-uid"}}))
    }

    fn driver_audiences(&self, _: &Tree) -> Vec<String> {
        vec!["driver".to_owned()]
    }

    fn authorize(&self, _: &UserInfo, attributes: &RequestAttributes) -> AuthorizationDecision {
        let granted = RequestAttributes::resource("request-serviceaccounts-token-audience", "", "granted");

        if *attributes == granted.in_namespace("ns").named("second") {
            return AuthorizationDecision::Allow(None);
        }

        AuthorizationDecision::NoOpinion(String::new())
    }
}

/// Returns the response to node n1 for a write of `resource[.group][/sub] name`.
fn write(
    operation: RestrictedOperation,
    resource: &str,
    name: &str,
    object: Value,
    old: Value,
) -> Result<(), String> {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));

    let namespace = match resource {
        "leases" => "kube-node-lease",
        "nodes" | "csinodes" => "",
        _ => "ns",
    };

    let write = NodeWrite {
        operation,
        group,
        resource,
        subresource,
        namespace,
        name,
        object: &object,
        old: &old,
    };

    admit(&Fixture, &UserInfo::node("n1"), &write).map_err(|refusal| match refusal {
        NodeRestrictionError::Forbidden(forbidden) => {
            let (_, why) = forbidden.message.split_once("is forbidden: ").expect("a refusal");
            why.to_owned()
        }
        other => other.to_string(),
    })
}

#[test]
fn a_node_writes_only_its_own_objects() {
    let check = |got: Result<(), String>, want: &str| assert_eq!(got.err().unwrap_or_default(), want);
    let labels = |labels: Value| json!({"metadata": {"labels": labels}});

    let create = |resource: &str, name: &str, object: Value| {
        write(RestrictedOperation::Create, resource, name, object, Value::Null)
    };

    let update = |resource: &str, name: &str, object: Value, old: Value| {
        write(RestrictedOperation::Update, resource, name, object, old)
    };

    check(
        create("nodes", "n2", json!({})),
        r#"node "n1" is not allowed to modify node "n2""#,
    );

    check(
        create(
            "nodes",
            "n1",
            labels(json!({"node-restriction.kubernetes.io/x": "y"})),
        ),
        r#"node "n1" is not allowed to set the following labels: node-restriction.kubernetes.io/x"#,
    );

    check(
        create(
            "nodes",
            "n1",
            labels(json!({"foo.kubernetes.io/x": "", "a.k8s.io/b": ""})),
        ),
        r#"node "n1" is not allowed to set the following labels: a.k8s.io/b, foo.kubernetes.io/x"#,
    );

    check(
        create(
            "nodes",
            "n1",
            labels(
                json!({"kubernetes.io/hostname": "n1", "example.com/z": "1", "x.node.kubernetes.io/y": ""}),
            ),
        ),
        "",
    );

    check(
        update(
            "nodes",
            "n1",
            labels(json!({"kubernetes.io/role": "x"})),
            labels(json!({})),
        ),
        "is not allowed to modify labels: kubernetes.io/role",
    );

    let excluded = || labels(json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""}));
    check(update("nodes", "n1", excluded(), labels(json!({}))), "");

    check(
        update("nodes", "n1", labels(json!({})), excluded()),
        "is not allowed to modify labels: node.kubernetes.io/exclude-from-external-load-balancers",
    );

    check(
        update(
            "nodes",
            "n1",
            json!({"spec": {"taints": [{"key": "a"}]}}),
            json!({"spec": {}}),
        ),
        r#"node "n1" is not allowed to modify taints"#,
    );

    check(
        update(
            "nodes",
            "n1",
            json!({"metadata": {"ownerReferences": [{"uid": "1"}]}}),
            json!({}),
        ),
        r#"node "n1" is not allowed to modify ownerReferences"#,
    );

    check(
        update("nodes/status", "n2", json!({}), json!({})),
        r#"node "n1" is not allowed to modify node "n2""#,
    );

    check(create("leases.coordination.k8s.io", "n1", json!({})), "");

    check(
        create("leases.coordination.k8s.io", "n2", json!({})),
        "can only access node lease with the same name as the requesting node",
    );

    check(
        create("csinodes.storage.k8s.io", "n2", json!({})),
        "can only access CSINode with the same name as the requesting node",
    );

    check(create("configmaps", "x", json!({})), "");
}

#[test]
fn a_node_creates_only_mirror_pods_of_its_static_pods() {
    let check = |object: Value, want: &str| {
        let got = write(RestrictedOperation::Create, "pods", "mir", object, Value::Null);
        assert_eq!(got.err().unwrap_or_default(), want);
    };

    let mirror = |spec: Value, owners: Value| json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}, "ownerReferences": owners}, "spec": spec});

    let owner =
        json!([{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "node-uid", "controller": true}]);

    let on_n1 = json!({"nodeName": "n1"});

    check(
        json!({"spec": on_n1}),
        r#"pod does not have "kubernetes.io/config.mirror" annotation, node "n1" can only create mirror pods"#,
    );

    check(
        mirror(json!({"nodeName": "n2"}), Value::Null),
        r#"node "n1" can only create pods with spec.nodeName set to itself"#,
    );

    check(
        mirror(on_n1.clone(), Value::Null),
        r#"node "n1" can only create pods with an owner reference set to itself"#,
    );

    check(mirror(on_n1.clone(), owner.clone()), "");
    let mut other = owner.clone();
    other[0]["uid"] = "x".into();

    check(
        mirror(on_n1, other),
        "node n1 UID mismatch: expected x got node-uid",
    );

    check(
        mirror(
            json!({"nodeName": "n1", "volumes": [{"name": "s", "secret": {"secretName": "x"}}]}),
            owner.clone(),
        ),
        r#"node "n1" can not create pods that reference secrets"#,
    );

    check(
        mirror(
            json!({"nodeName": "n1", "volumes": [{"name": "h", "hostPath": {"path": "/"}}]}),
            owner,
        ),
        "",
    );
}

#[test]
fn a_node_changes_only_its_own_pods() {
    let check = |got: Result<(), String>, want: &str| assert_eq!(got.err().unwrap_or_default(), want);

    let status = |object: Value, node: &str| {
        write(
            RestrictedOperation::Update,
            "pods/status",
            "p",
            object,
            pod("p", node, json!({})),
        )
    };

    check(status(pod("p", "n1", json!({})), "n1"), "");

    check(
        status(json!({}), "n2"),
        r#"node "n1" can only update pod status for pods with spec.nodeName set to itself"#,
    );

    check(
        status(json!({"metadata": {"labels": {"a": "b"}}}), "n1"),
        r#"node "n1" cannot update labels through pod status"#,
    );

    let delete = |name: &str| {
        write(
            RestrictedOperation::Delete,
            "pods",
            name,
            Value::Null,
            Value::Null,
        )
    };

    check(delete("own"), "");

    check(
        delete("foreign"),
        r#"node "n1" can only delete pods with spec.nodeName set to itself"#,
    );

    check(delete("nope"), r#"pods "nope" not found"#);

    let evict = |name: &str| {
        write(
            RestrictedOperation::Create,
            "pods/eviction",
            name,
            json!({}),
            Value::Null,
        )
    };

    check(evict("own"), "");

    check(
        evict("foreign"),
        "node n1 can only evict pods with spec.nodeName set to itself",
    );
}

#[test]
fn a_node_requests_tokens_only_for_its_pods() {
    let check = |spec: Value, want: &str| {
        let got = write(
            RestrictedOperation::Create,
            "serviceaccounts/token",
            "second",
            json!({"spec": spec}),
            Value::Null,
        );

        assert_eq!(got.err().unwrap_or_default(), want);
    };

    let bound = |name: &str, uid: &str| json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid});
    check(json!({}), "node requested token not bound to a pod");

    check(
        json!({"boundObjectRef": bound("own", "")}),
        "node requested token with a pod binding without a uid",
    );

    check(json!({"boundObjectRef": bound("own", "uid-own")}), "");

    for audience in ["driver", "granted"] {
        check(
            json!({"boundObjectRef": bound("own", "uid-own"), "audiences": [audience]}),
            "",
        );
    }

    check(
        json!({"boundObjectRef": bound("foreign", "uid-foreign")}),
        "node requested token bound to a pod scheduled on a different node",
    );

    check(
        json!({"boundObjectRef": bound("own", "uid-own"), "audiences": ["vault"]}),
        r#"audience "vault" not found in pod spec volume, system:node:n1 is not authorized to request tokens for this audience"#,
    );
}

#[test]
fn a_node_changes_only_the_fields_that_it_reports() {
    let refusal = |operation, resource: &str, new: &Value, old: &Value| {
        write(operation, resource, "n1", new.clone(), old.clone())
            .err()
            .unwrap_or_default()
    };

    let create = RestrictedOperation::Create;
    let update = RestrictedOperation::Update;
    let none = &Value::Null;
    let sourced = &json!({"spec": {"configSource": {"configMap": {"name": "c"}}}});
    assert!(refusal(create, "nodes", sourced, none).ends_with("with a non-nil configSource"));
    assert!(refusal(update, "nodes", sourced, &json!({})).ends_with("to a new non-nil configSource"));
    assert_eq!(refusal(update, "nodes", sourced, sourced), "");
    let with = |field: &str| json!({"spec": {"nodeName": "n1"}, "status": {field: {"a": "b"}}});
    let bare = &json!({"spec": {"nodeName": "n1"}});

    for (resource, field, is_allowed) in [
        ("pods/status", "conditions", true),
        ("pods/status", "resourceClaimStatuses", false),
        ("pods/status", "extendedResourceClaimStatus", false),
        ("persistentvolumeclaims/status", "capacity", true),
        ("persistentvolumeclaims/status", "conditions", true),
        ("persistentvolumeclaims/status", "allocatedResources", true),
        ("persistentvolumeclaims/status", "allocatedResourceStatuses", true),
        ("persistentvolumeclaims/status", "phase", false),
        ("persistentvolumeclaims", "capacity", false),
    ] {
        assert_eq!(
            refusal(update, resource, &with(field), bare).is_empty(),
            is_allowed,
            "{resource} {field}"
        );
    }

    for (node, is_allowed) in [(json!("n1"), true), (json!("n2"), false), (Value::Null, false)] {
        let slices = "resourceslices.resource.k8s.io";
        let slice = &json!({"spec": {"nodeName": node}});

        assert_eq!(
            refusal(create, slices, slice, none).is_empty(),
            is_allowed,
            "{node}"
        );

        assert_eq!(
            refusal(RestrictedOperation::Delete, slices, none, slice).is_empty(),
            is_allowed,
            "{node}"
        );
    }
}
