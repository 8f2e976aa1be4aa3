//! Remembers the last versions of objects that a component of this process could not decode, for `kontiki status`.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::ResourceType;

/// Number of objects that are remembered. The log names all of them.
const OBJECTS_MAX: usize = 32;

static OBJECTS: Mutex<VecDeque<UndecodedObject>> = Mutex::new(VecDeque::new());

/// A version of an object that could not be decoded. The object may have been changed or deleted since.
#[derive(Clone, Debug)]
pub struct UndecodedObject {
    /// Its resource.
    pub resource: ResourceType,
    /// Its namespace, if it has one.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The version.
    pub resource_version: String,
    /// The error of the decoder.
    pub error: String,
}

/// The objects, oldest first.
pub fn all() -> Vec<UndecodedObject> {
    OBJECTS.lock().iter().cloned().collect()
}

pub(crate) fn note(object: UndecodedObject) {
    let mut all = OBJECTS.lock();

    all.retain(|old| {
        (&old.resource.plural, &old.namespace, &old.name)
            != (&object.resource.plural, &object.namespace, &object.name)
    });

    if all.len() == OBJECTS_MAX {
        all.pop_front();
    }

    all.push_back(object);
}
