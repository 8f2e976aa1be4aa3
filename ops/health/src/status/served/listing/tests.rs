//! The work of a list, counted in bytes, for a tenant who writes much beside a shop that writes little. All pods are encrypted.

use std::sync::Arc;

use access::seal::{Keyring, OsRandom};
use json_tree::json;
use netproxy::views::UntypedObject;
use raft_store::{Key, Revision, StoredObject};

use super::*;

struct Cluster {
    view: View,
    keyring: Arc<Keyring>,
    memory: VersionMemory,
}

/// The names of the pods that a list has found, the bytes that it has decoded, and the namespaces that it has left out in part.
type ListOutcome = (Vec<String>, usize, Vec<String>);

#[tokio::test]
async fn large_objects_displace_neither_other_namespaces_nor_the_small_ones_of_their_own() {
    let large = (0..40).map(|number| ("hog", format!("large-{number}"), 1 << 20));
    let cluster = Cluster::with(large.chain([("hog", "sick".to_owned(), 0), ("shop", "sick".to_owned(), 0)]));
    let (found, bytes, partial) = cluster.list("", false).await;

    assert_eq!(found, ["hog/sick", "shop/sick"]);
    assert_eq!(partial, ["namespace/hog"]);
    assert!(bytes <= NAMESPACE_BYTES_MAX + cost(0), "{bytes}");
}

#[tokio::test]
async fn many_objects_are_read_in_the_course_of_several_lists_and_then_cost_nothing() {
    let many = (0..20_000).map(|number| ("hog", format!("pod-{number}"), 0));
    let cluster = Cluster::with(many.chain([("hog", "sick".to_owned(), 0), ("hog-2", "sick".to_owned(), 0)]));

    let (found, bytes, partial) = cluster.list("", true).await;
    assert_eq!(found, ["hog-2/sick"]);
    assert_eq!(bytes, NAMESPACE_BYTES_MAX + cost(0));
    assert_eq!(partial, ["namespace/hog"]);

    let (found, _, partial) = cluster.list("", true).await;
    assert_eq!(found, ["hog/sick", "hog-2/sick"]);
    assert!(partial.is_empty());

    let (_, bytes, _) = cluster.list("", true).await;
    assert_eq!(bytes, 2 * cost(0), "only the sick pods are decoded");
}

#[tokio::test]
async fn a_field_selector_decodes_nothing_that_it_does_not_match() {
    let cluster = Cluster::with([("shop", "sick".to_owned(), 0)]);

    for (fields, expected) in [
        ("status.phase=Running", 1),
        ("status.phase=Pending", 0),
        ("status.phase!=Failed,status.phase!=Succeeded", 1),
        ("status.phase!=Failed,status.phase!=Running", 0),
    ] {
        let (found, bytes, _) = cluster.list(fields, false).await;
        assert_eq!((found.len(), bytes), (expected, expected * cost(0)), "{fields}");
    }
}

#[tokio::test]
async fn an_object_without_its_key_is_reported_and_fails_no_list() {
    let cluster = Cluster {
        keyring: Arc::new(Keyring::generate(&mut OsRandom)),
        ..Cluster::with([("shop", "sick".to_owned(), 0)])
    };

    let (found, _, partial) = cluster.list("", false).await;
    assert!(found.is_empty());
    assert_eq!(partial, ["namespace/shop"]);
}

impl Cluster {
    /// Running pods, each with its namespace, its name and the size of an annotation.
    fn with(pods: impl IntoIterator<Item = (&'static str, String, usize)>) -> Self {
        let keyring = Arc::new(Keyring::generate(&mut OsRandom));

        let stored = |((namespace, name, bytes), revision): ((&str, String, usize), u64)| {
            let json = json!({"metadata": {"namespace": namespace, "name": name, "annotations": {"a": "x".repeat(bytes)}}});

            let mut object = StoredObject {
                key: Key::new("pods", namespace, &*name),
                uid: revision.to_string().into(),
                version: "v1".into(),
                sealing: Some(keyring.current().into()),
                labels: Vec::new(),
                attributes: vec![("status.phase".into(), "Running".into())],
                owners: Vec::new(),
                metadata: 0..0,
                revision_at: 0,
                bytes: Vec::new().into(),
            };

            let sealed = keyring.seal(
                apiserver::stored::identity(&object),
                json.to_string().as_bytes(),
                &mut OsRandom,
            );
            object.bytes = sealed.into();

            let entry = Entry::new(object, Revision(revision), Revision(revision));
            (entry.object.key.clone(), Some(Arc::new(entry)))
        };

        let versions = pods.into_iter().zip(1..).map(stored).collect();

        Self {
            view: View::default().rewritten(Revision(1 << 20), &versions),
            keyring,
            memory: VersionMemory::default(),
        }
    }

    async fn list(&self, fields: &str, remembers: bool) -> ListOutcome {
        let list = StoredList {
            view: &self.view,
            objects: ObjectReader::new(Some(self.keyring.clone())),
            resource: "pods",
            namespace: "",
            fields,
        };

        let found = if remembers {
            list.rare(&self.memory, sick).await
        } else {
            list.all(sick).await
        };
        let unread = list.objects.unread();
        let partial = unread.findings().map(|finding| finding.subject).collect();
        (found, list.objects.spent_bytes(), partial)
    }
}

fn sick(pod: UntypedObject) -> Option<String> {
    (pod.metadata.name == "sick").then(|| pod.metadata.key().to_string())
}
