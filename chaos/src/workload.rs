//! Chooses the next action of a client. Pure: depends on random numbers and the knowledge of the client.

use std::collections::BTreeMap;

use crate::seed::Stream;
use crate::types::{
    Action, Content, Guard, Id, NAMES, NAMESPACES, OWNERS, ObjectKey, PHASES, RESOURCES, Response, Scope,
    Step, TAGS, Version, Write,
};

/// The objects and the revision that a client has seen. They may be outdated.
#[derive(Debug, Default)]
pub struct Knowledge {
    /// Objects it has read or written.
    pub versions: BTreeMap<ObjectKey, Version>,
    /// The newest revision that an answer contained.
    pub newest: u64,
}

impl Knowledge {
    /// Records the versions and the revision that a response shows.
    pub fn learn(&mut self, action: &Action, answer: &Response) {
        match (action, answer) {
            (Action::Write(write), Response::Applied { last, versions, .. }) => {
                self.newest = self.newest.max(*last);
                self.learn_write(write, versions);
            }
            (Action::Read(key), Response::Found { at, version }) => {
                self.newest = self.newest.max(*at);
                match version {
                    Some(version) => self.versions.insert(*key, *version),
                    None => self.versions.remove(key),
                };
            }
            (Action::List(_), Response::Listed { at, items }) => {
                self.newest = self.newest.max(*at);
                self.versions.extend(items.iter().copied());
            }
            _ => {}
        }
    }

    fn learn_write(&mut self, write: &Write, versions: &[Version]) {
        for (step, version) in write.steps.iter().zip(versions) {
            match step {
                Step::Put(key, _) => self.versions.insert(*key, *version),
                Step::Delete(key) => self.versions.remove(key),
            };
        }
    }
}

/// Returns the action with the number of its call, because a write contains that number.
pub fn action(draw: &mut Stream, knowledge: &Knowledge, call: u32, term: Option<u64>) -> (u32, Action) {
    let action = match draw.within(0..=99) {
        0..=59 => Action::Write(write(draw, knowledge, call, term)),
        60..=78 => Action::Read(any_key(draw)),
        79..=87 => Action::List(draw.pick(&RESOURCES)),
        88..=94 => {
            let back = draw.within(0..=25);
            Action::ListAt(draw.pick(&RESOURCES), knowledge.newest.saturating_sub(back))
        }
        95 | 96 => Action::Snapshot,
        _ => Action::Compact(knowledge.newest.saturating_sub(draw.within(0..=60))),
    };
    (call, action)
}

/// A write without preconditions.
pub fn plain_write(draw: &mut Stream, call: u32) -> Write {
    let (key, id) = (object_key(draw), Id { call, step: 0 });
    Write { guards: Vec::new(), steps: vec![put(draw, key, id)], fence: None }
}

fn write(draw: &mut Stream, knowledge: &Knowledge, call: u32, term: Option<u64>) -> Write {
    let id = Id { call, step: 0 };
    let mut write = match draw.within(0..=99) {
        0..=14 => create(draw, id),
        15..=44 => update(draw, knowledge, id),
        45..=54 => plain_write(draw, call),
        55..=66 => delete(draw, knowledge),
        67..=81 => several(draw, knowledge, call),
        82..=87 => phase(draw, id),
        88..=93 => unless_changed(draw, knowledge, id),
        _ => if_empty(draw, id),
    };
    if draw.percent(12) {
        let term = term.unwrap_or(1);
        write.fence = Some(if draw.percent(25) { term.saturating_sub(1) } else { term });
    }
    write
}

/// Creates an object as an API server does: the name must be free and the namespace must accept new objects.
fn create(draw: &mut Stream, id: Id) -> Write {
    let key = object_key(draw);
    let guards = vec![Guard::Absent(key), Guard::Tag(ObjectKey::of_namespace(key.namespace), PHASES[0])];
    Write { guards, steps: vec![put(draw, key, id)], fence: None }
}

/// Updates an object as an API server does: the version that was read must still be current.
fn update(draw: &mut Stream, knowledge: &Knowledge, id: Id) -> Write {
    let key = object_key(draw);
    let Some(known) = knowledge.versions.get(&key) else { return create(draw, id) };
    let guards = match draw.within(0..=3) {
        0 => vec![Guard::Exists(key)],
        1 => vec![Guard::Uid(key, known.content.uid)],
        _ => vec![Guard::At(key, known.revision)],
    };
    let tag = if draw.percent(30) { draw.pick(&TAGS) } else { known.content.tag };
    let content = Content { tag, ..known.content };
    Write { guards, steps: vec![Step::Put(key, content)], fence: None }
}

fn delete(draw: &mut Stream, knowledge: &Knowledge) -> Write {
    let key = object_key(draw);
    let known = knowledge.versions.get(&key).filter(|_| draw.percent(70));
    let guards = known.map(|known| Guard::At(key, known.revision)).into_iter().collect();
    Write { guards, steps: vec![Step::Delete(key)], fence: None }
}

/// Writes two or three objects at once; the same object may be among them twice.
fn several(draw: &mut Stream, knowledge: &Knowledge, call: u32) -> Write {
    let mut write = Write { guards: Vec::new(), steps: Vec::new(), fence: None };
    for step in 0..u8::try_from(draw.within(2..=3)).expect("small") {
        let key = object_key(draw);
        match knowledge.versions.get(&key) {
            Some(known) if draw.percent(40) => {
                write.guards.push(Guard::At(key, known.revision));
                write.steps.push(Step::Delete(key));
            }
            Some(known) if draw.percent(30) => {
                write.guards.push(Guard::At(key, known.revision));
                write.steps.push(put(draw, key, Id { call, step }));
            }
            _ => write.steps.push(put(draw, key, Id { call, step })),
        }
    }
    write
}

/// Lets a namespace accept new objects, or not.
fn phase(draw: &mut Stream, id: Id) -> Write {
    let key = ObjectKey::of_namespace(draw.pick(&NAMESPACES));
    let tag = if draw.percent(75) { PHASES[0] } else { PHASES[1] };
    let content = Content { tag, uid: id, owner: draw.pick(&OWNERS) };
    Write { guards: Vec::new(), steps: vec![Step::Put(key, content)], fence: None }
}

/// Writes as a controller does: nothing in the set that it has read may have changed.
fn unless_changed(draw: &mut Stream, knowledge: &Knowledge, id: Id) -> Write {
    let since = knowledge.newest.saturating_sub(draw.within(0..=6));
    let guards = vec![Guard::Unchanged(scope(draw), since)];
    let key = object_key(draw);
    Write { guards, steps: vec![put(draw, key, id)], fence: None }
}

fn if_empty(draw: &mut Stream, id: Id) -> Write {
    let namespace = draw.pick(&NAMESPACES);
    let guard = if draw.percent(50) {
        Guard::NamespaceEmpty(namespace)
    } else {
        Guard::RangeEmpty(draw.pick(&RESOURCES[1..]), namespace)
    };
    let key = ObjectKey { namespace, ..object_key(draw) };
    Write { guards: vec![guard], steps: vec![put(draw, key, id)], fence: None }
}

/// A set of objects, for a watch or a precondition.
pub fn scope(draw: &mut Stream) -> Scope {
    match draw.within(0..=9) {
        0 | 1 => Scope::Resource(draw.pick(&RESOURCES)),
        2 | 3 => Scope::Namespace(draw.pick(&RESOURCES[1..]), draw.pick(&NAMESPACES)),
        4 | 5 => Scope::Object(any_key(draw)),
        6 | 7 => Scope::Tag(draw.pick(&RESOURCES[1..]), draw.pick(&TAGS)),
        _ => Scope::Owner(draw.pick(&OWNERS)),
    }
}

fn put(draw: &mut Stream, key: ObjectKey, id: Id) -> Step {
    Step::Put(key, Content { tag: draw.pick(&TAGS), uid: id, owner: draw.pick(&OWNERS) })
}

fn object_key(draw: &mut Stream) -> ObjectKey {
    let resource = draw.pick(&RESOURCES[1..]);
    ObjectKey { resource, namespace: draw.pick(&NAMESPACES), name: draw.pick(&NAMES) }
}

fn any_key(draw: &mut Stream) -> ObjectKey {
    if draw.percent(15) { ObjectKey::of_namespace(draw.pick(&NAMESPACES)) } else { object_key(draw) }
}
