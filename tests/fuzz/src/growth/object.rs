//! The writes of one object to the server, and its life from the first of them to its deletion.

use std::collections::BTreeMap;
use std::sync::Mutex;

use schema::{Tree, decode};

use super::server::{JSON, MERGE, SERVER};
use super::uses::ObjectUnderTest;
use crate::mutate::SplitMix64;

/// The size of all versions so far, by path. The history of a name also has the objects of earlier inputs.
static HISTORY_BYTES: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

pub(super) struct GrownObject {
    collection: String,
    path: String,
    /// The size of the stored object, which is a part of the input of later requests.
    pub(super) stored_bytes: usize,
    /// The same for the definition that the requests pass through.
    definition_bytes: usize,
    revisions: Vec<u64>,
}

impl GrownObject {
    pub(super) fn new(collection: &str, name: &str) -> Self {
        let path = format!("{collection}/{name}");
        let collection = collection.to_owned();

        Self {
            collection,
            path,
            stored_bytes: 0,
            definition_bytes: 0,
            revisions: Vec::new(),
        }
    }

    pub(super) fn passes_through(&mut self, definition: &Self) {
        self.definition_bytes = definition.stored_bytes;
    }

    /// Creates the object. Returns the stored one if the server accepts it.
    pub(super) fn create(&mut self, media: &str, body: Vec<u8>) -> Option<Tree> {
        let answer = SERVER.send(
            "POST",
            &self.collection,
            [media, JSON],
            body,
            self.definition_bytes,
        );

        self.accepted(answer)
    }

    /// Changes the object. `rest` has the subresource and the query.
    pub(super) fn write(&mut self, method: &str, rest: &str, media: &str, body: Vec<u8>) -> Option<Tree> {
        let answer = SERVER.send(
            method,
            &format!("{}{rest}", self.path),
            [media, JSON],
            body,
            self.input_bytes(),
        );

        self.accepted(answer)
    }

    /// The second phase for an object that was stored: changes, reads and watches it, deletes it, and asks for its past.
    pub(super) fn use_and_delete(mut self, numbers: &mut SplitMix64) {
        if self.revisions.is_empty() {
            return;
        }

        for manager in ["one", "two"].iter().cycle().take(numbers.below(4)) {
            let patch = format!(r#"{{"metadata":{{"labels":{{"by":"{manager}"}}}}}}"#);
            self.write("PATCH", &format!("?fieldManager={manager}"), MERGE, patch.into());
        }

        // An object that is left behind would be a part of the lists of all later inputs.
        let used = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            self.stored().use_present(numbers)
        }));

        let deleted = SERVER.send("DELETE", &self.path, [JSON; 2], Vec::new(), self.input_bytes());
        assert!(deleted.0 < 300, "the object can be deleted");
        self.write("PATCH", "", MERGE, br#"{"metadata":{"finalizers":null}}"#.into());
        used.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.stored().use_deleted(numbers);
    }

    fn accepted(&mut self, (code, body): (u16, Vec<u8>)) -> Option<Tree> {
        println!(
            "  {code}: {}",
            String::from_utf8_lossy(&body[..body.len().min(200)])
        );

        if code >= 300 {
            return None;
        }

        let stored = decode::json(&body).expect("an accepted object can be decoded").0;
        let text = |name: &str| stored["metadata"][name].as_str().expect("a stored object");
        let revision = text("resourceVersion").parse().expect("a revision");
        self.path = format!("{}/{}", self.collection, text("name"));
        self.stored_bytes = body.len();

        if self.revisions.last() != Some(&revision) {
            self.revisions.push(revision);

            *HISTORY_BYTES
                .lock()
                .expect("no panic")
                .entry(self.path.clone())
                .or_default() += body.len();
        }

        Some(stored)
    }

    fn input_bytes(&self) -> usize {
        self.stored_bytes + self.definition_bytes
    }

    fn stored(&self) -> ObjectUnderTest<'_> {
        ObjectUnderTest {
            collection: &self.collection,
            path: &self.path,
            bytes: self.input_bytes(),
            history_bytes: HISTORY_BYTES.lock().expect("no panic")[&self.path] + self.definition_bytes,
            revisions: &self.revisions,
        }
    }
}
