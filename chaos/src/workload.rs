//! Chooses the next action of a client. Pure: depends on random numbers and the knowledge of the client.

use std::collections::BTreeMap;

use crate::seed::RandomStream;
use crate::types::{
    NAMES, NAMESPACES, OWNERS, PHASES, RESOURCES, SimContent, SimKey, SimPrecondition, SimRequest,
    SimResponse, SimScope, SimTransaction, SimVersion, TAGS, WriteId, WriteStep,
};

/// The objects and the revision that a client has seen. They may be outdated.
#[derive(Debug, Default)]
pub struct ClientKnowledge {
    /// Objects it has read or written.
    pub versions: BTreeMap<SimKey, SimVersion>,
    /// The newest revision that an answer contained.
    pub newest: u64,
}

impl ClientKnowledge {
    /// Records the versions and the revision that a response shows.
    pub fn learn(&mut self, action: &SimRequest, answer: &SimResponse) {
        match (action, answer) {
            (SimRequest::Write(write), SimResponse::Applied { last, versions, .. }) => {
                self.newest = self.newest.max(*last);
                self.learn_write(write, versions);
            }
            (SimRequest::Read(key), SimResponse::Found { at, version }) => {
                self.newest = self.newest.max(*at);

                match version {
                    Some(version) => self.versions.insert(*key, *version),
                    None => self.versions.remove(key),
                };
            }
            (SimRequest::List(_), SimResponse::Listed { at, items }) => {
                self.newest = self.newest.max(*at);
                self.versions.extend(items.iter().copied());
            }
            _ => {}
        }
    }

    fn learn_write(&mut self, write: &SimTransaction, versions: &[SimVersion]) {
        for (step, version) in write.steps.iter().zip(versions) {
            match step {
                WriteStep::Put(key, _) => self.versions.insert(*key, *version),
                WriteStep::Delete(key) => self.versions.remove(key),
            };
        }
    }
}

/// Returns the action with the number of its call, because a write contains that number.
pub fn action(
    draw: &mut RandomStream,
    knowledge: &ClientKnowledge,
    call: u32,
    term: Option<u64>,
) -> (u32, SimRequest) {
    let action = match draw.within(0..=99) {
        0..=59 => SimRequest::Write(write(draw, knowledge, call, term)),
        60..=78 => SimRequest::Read(any_key(draw)),
        79..=87 => SimRequest::List(draw.pick(&RESOURCES)),
        88..=94 => {
            let back = draw.within(0..=25);
            SimRequest::ListAt(draw.pick(&RESOURCES), knowledge.newest.saturating_sub(back))
        }
        95 | 96 => SimRequest::Snapshot,
        _ => SimRequest::Compact(knowledge.newest.saturating_sub(draw.within(0..=60))),
    };

    (call, action)
}

/// A write without preconditions.
pub fn plain_write(draw: &mut RandomStream, call: u32) -> SimTransaction {
    let key = object_key(draw);
    let id = WriteId { call, step: 0 };

    SimTransaction {
        guards: Vec::new(),
        steps: vec![put(draw, key, id)],
        fence: None,
    }
}

fn write(
    draw: &mut RandomStream,
    knowledge: &ClientKnowledge,
    call: u32,
    term: Option<u64>,
) -> SimTransaction {
    let id = WriteId { call, step: 0 };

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

        write.fence = Some(if draw.percent(25) {
            term.saturating_sub(1)
        } else {
            term
        });
    }

    write
}

/// Creates an object as an API server does: the name must be free and the namespace must accept new objects.
fn create(draw: &mut RandomStream, id: WriteId) -> SimTransaction {
    let key = object_key(draw);

    let guards = vec![
        SimPrecondition::Absent(key),
        SimPrecondition::Tag(SimKey::of_namespace(key.namespace), PHASES[0]),
    ];

    SimTransaction {
        guards,
        steps: vec![put(draw, key, id)],
        fence: None,
    }
}

/// Updates an object as an API server does: the version that was read must still be current.
fn update(draw: &mut RandomStream, knowledge: &ClientKnowledge, id: WriteId) -> SimTransaction {
    let key = object_key(draw);

    let Some(known) = knowledge.versions.get(&key) else {
        return create(draw, id);
    };

    let guards = match draw.within(0..=3) {
        0 => vec![SimPrecondition::Exists(key)],
        1 => vec![SimPrecondition::Uid(key, known.content.uid)],
        _ => vec![SimPrecondition::At(key, known.revision)],
    };

    let tag = if draw.percent(30) {
        draw.pick(&TAGS)
    } else {
        known.content.tag
    };

    let content = SimContent { tag, ..known.content };

    SimTransaction {
        guards,
        steps: vec![WriteStep::Put(key, content)],
        fence: None,
    }
}

fn delete(draw: &mut RandomStream, knowledge: &ClientKnowledge) -> SimTransaction {
    let key = object_key(draw);
    let known = knowledge.versions.get(&key).filter(|_| draw.percent(70));

    let guards = known
        .map(|known| SimPrecondition::At(key, known.revision))
        .into_iter()
        .collect();

    SimTransaction {
        guards,
        steps: vec![WriteStep::Delete(key)],
        fence: None,
    }
}

/// Writes two or three objects at once; the same object may be among them twice.
fn several(draw: &mut RandomStream, knowledge: &ClientKnowledge, call: u32) -> SimTransaction {
    let mut write = SimTransaction {
        guards: Vec::new(),
        steps: Vec::new(),
        fence: None,
    };

    for step in 0..u8::try_from(draw.within(2..=3)).expect("small") {
        let key = object_key(draw);

        match knowledge.versions.get(&key) {
            Some(known) if draw.percent(40) => {
                write.guards.push(SimPrecondition::At(key, known.revision));
                write.steps.push(WriteStep::Delete(key));
            }
            Some(known) if draw.percent(30) => {
                write.guards.push(SimPrecondition::At(key, known.revision));
                write.steps.push(put(draw, key, WriteId { call, step }));
            }
            _ => write.steps.push(put(draw, key, WriteId { call, step })),
        }
    }

    write
}

/// Lets a namespace accept new objects, or not.
fn phase(draw: &mut RandomStream, id: WriteId) -> SimTransaction {
    let key = SimKey::of_namespace(draw.pick(&NAMESPACES));
    let tag = if draw.percent(75) { PHASES[0] } else { PHASES[1] };

    let content = SimContent {
        tag,
        uid: id,
        owner: draw.pick(&OWNERS),
    };

    SimTransaction {
        guards: Vec::new(),
        steps: vec![WriteStep::Put(key, content)],
        fence: None,
    }
}

/// Writes as a controller does: nothing in the set that it has read may have changed.
fn unless_changed(draw: &mut RandomStream, knowledge: &ClientKnowledge, id: WriteId) -> SimTransaction {
    let since = knowledge.newest.saturating_sub(draw.within(0..=6));
    let guards = vec![SimPrecondition::Unchanged(scope(draw), since)];
    let key = object_key(draw);

    SimTransaction {
        guards,
        steps: vec![put(draw, key, id)],
        fence: None,
    }
}

fn if_empty(draw: &mut RandomStream, id: WriteId) -> SimTransaction {
    let namespace = draw.pick(&NAMESPACES);

    let guard = if draw.percent(50) {
        SimPrecondition::NamespaceEmpty(namespace)
    } else {
        SimPrecondition::RangeEmpty(draw.pick(&RESOURCES[1..]), namespace)
    };

    let key = SimKey {
        namespace,
        ..object_key(draw)
    };

    SimTransaction {
        guards: vec![guard],
        steps: vec![put(draw, key, id)],
        fence: None,
    }
}

/// A set of objects, for a watch or a precondition.
pub fn scope(draw: &mut RandomStream) -> SimScope {
    match draw.within(0..=9) {
        0 | 1 => SimScope::Resource(draw.pick(&RESOURCES)),
        2 | 3 => SimScope::Namespace(draw.pick(&RESOURCES[1..]), draw.pick(&NAMESPACES)),
        4 | 5 => SimScope::Object(any_key(draw)),
        6 | 7 => SimScope::Tag(draw.pick(&RESOURCES[1..]), draw.pick(&TAGS)),
        _ => SimScope::Owner(draw.pick(&OWNERS)),
    }
}

fn put(draw: &mut RandomStream, key: SimKey, id: WriteId) -> WriteStep {
    WriteStep::Put(
        key,
        SimContent {
            tag: draw.pick(&TAGS),
            uid: id,
            owner: draw.pick(&OWNERS),
        },
    )
}

fn object_key(draw: &mut RandomStream) -> SimKey {
    let resource = draw.pick(&RESOURCES[1..]);

    SimKey {
        resource,
        namespace: draw.pick(&NAMESPACES),
        name: draw.pick(&NAMES),
    }
}

fn any_key(draw: &mut RandomStream) -> SimKey {
    if draw.percent(15) {
        SimKey::of_namespace(draw.pick(&NAMESPACES))
    } else {
        object_key(draw)
    }
}
