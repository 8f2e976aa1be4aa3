//! The known differences between our answers and upstream's. Where a difference concerns a part of an answer, the rest must be
//! equal.

use std::collections::BTreeSet;

use json_tree::json;
use schema::Tree;

use crate::Kind;

/// The number of updaters above which the oldest are merged.
const UPDATERS_MAX: usize = 10;
const UNCONVERTED: &str = "failed to convert new object";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// A custom resource has a value of the wrong type, or a list item without an identity. Upstream computes no fields for it,
    /// and validation refuses it afterwards.
    InvalidObject,
    /// A stored manager has an empty time. No server can decode such an object.
    Unreadable,
    /// Both refuse a `fieldsV1`. Upstream's message has the whole entry and the state of its JSON parser.
    WordsForInvalidFields,
    /// Both refuse a map or a list as the key of an item. Upstream prints it in the path without separators, in a random order.
    WordsForCompoundKey,
    /// Upstream tidies all stored managers in each update. We read only those that a write can affect, and trust their spelling.
    UntidyStoredManagers,
    /// When upstream merges old managers and meets `ancient-changes` after an older one, it merges that entry into itself and then
    /// deletes it, so that its fields lose their owner.
    AncientChangesLost,
    /// Upstream does not recognize an updater that keeps the replicas of a scale, because the entry has another version there. It
    /// splits the entry into two of the same name, of which the next write drops one.
    UpdaterOfReplicasSplit,
    /// A write to the scale keeps the managers of unknown versions, and drops those without fields. Upstream does the opposite.
    /// The next update drops both.
    IdleManagersOfScale,
    /// The Go type of a CRD prints `items: []` as `null`.
    EmptyItems,
    /// `items` or `additionalProperties` of a CRD has a value of the wrong type. We refuse it. Upstream has decoders of its own for
    /// these fields, which use other words, and ignore a scalar as `items`.
    MistypedSubschema,
    /// Upstream fails with status 500 to order an empty list.
    OrderOfNothing,
    /// Upstream panics, or misses a merge key with an empty name, at an order for objects that have no merge key.
    OrderWithoutMergeKey,
    /// Upstream removes the duplicates of a stored list of scalars in place, and so overwrites the list from which it takes the
    /// order. The result depends on the capacity of a Go slice.
    OrderOfDuplicates,
    /// Upstream panics at a null item in a list that it merges or orders.
    NullItem,
}

impl Difference {
    /// The share of the questions of one sort that may have this difference.
    pub fn percent_max(self) -> usize {
        match self {
            Self::OrderOfNothing => 10,
            Self::InvalidObject
            | Self::WordsForInvalidFields
            | Self::UntidyStoredManagers
            | Self::UpdaterOfReplicasSplit => 7,
            _ => 4,
        }
    }
}

/// Makes whole doubles integers, as Go prints them. A patch leaves that to the conversion after it.
pub fn print_like_go(tree: &mut Tree) {
    match tree {
        Tree::Object(object) => object.values_mut().for_each(print_like_go),
        Tree::Array(items) => items.iter_mut().for_each(print_like_go),
        Tree::Number(number) => {
            if let Some(whole) = number.to_string().strip_suffix(".0") {
                *tree = json_tree::parse(whole.as_bytes()).expect("a number");
            }
        }
        _ => {}
    }
}

/// Returns whether two answers are equal. The findings in a configuration have no order in upstream.
pub fn is_same(ours: &Tree, theirs: &Tree) -> bool {
    fn findings(answer: &Tree) -> Option<(&str, Vec<&str>)> {
        let (start, findings) = answer["error"].as_str()?.split_once(": errors:")?;
        let mut findings: Vec<&str> = findings.split("\n  ").collect();
        findings.sort_unstable();
        Some((start, findings))
    }

    ours == theirs || findings(ours).is_some_and(|ours| Some(ours) == findings(theirs))
}

/// Returns the known difference that explains two different answers. `ask` gets further answers from upstream.
pub fn known(
    kind: &Kind,
    question: &Tree,
    ours: &Tree,
    theirs: &Tree,
    ask: &mut dyn FnMut(&Tree) -> Tree,
) -> Option<Difference> {
    let [our_error, error] = [ours, theirs].map(|answer| answer["error"].as_str().unwrap_or_default());
    let is_custom = kind.versions[0].1.custom.is_some();
    let is_definition = kind.name == "CustomResourceDefinition";

    match question["ask"].as_str()? {
        "strategic" if ours["object"].is_object() && theirs["object"].is_object() => {
            let [ours, theirs] = [ours, theirs].map(|answer| {
                let mut object = answer["object"].clone();
                sort_where_repeated(&mut object, &question["live"]);
                object
            });

            (ours == theirs).then_some(Difference::OrderOfDuplicates)
        }
        "strategic" => of_strategic(error, theirs["panic"].as_str().unwrap_or_default()),
        "merge" => None,
        _ if theirs["unreadable"]
            .as_str()
            .is_some_and(|why| why.starts_with("parsing time \"\"")) =>
        {
            Some(Difference::Unreadable)
        }
        "sets" => (is_custom && is_invalid(error)).then_some(Difference::InvalidObject),
        "update" if is_custom && error.starts_with(UNCONVERTED) && is_invalid(error) => {
            Some(Difference::InvalidObject)
        }
        "apply" if is_definition && our_error.starts_with(UNCONVERTED) => {
            let is_ignored =
                our_error.contains("cannot restore slice from") && !error.starts_with("failed to create");

            (is_ignored || error.starts_with(UNCONVERTED)).then_some(Difference::MistypedSubschema)
        }
        _ if !error.is_empty() || !our_error.is_empty() => of_refusal(our_error, error),
        "scale" => of_scale(question, ours, theirs),
        sort => {
            let [mut ours, mut theirs] = [ours, theirs].map(Tree::clone);

            if is_definition {
                drop_empty_items(&mut ours["object"]["spec"]);
                drop_empty_items(&mut theirs["object"]["spec"]);
            }

            if ours == theirs {
                return Some(Difference::EmptyItems);
            }

            let [our_managers, managers] = [&mut ours, &mut theirs].map(take_managers);

            (sort == "update" && ours == theirs)
                .then(|| of_update(question, &our_managers, &managers, ask))?
        }
    }
}

/// Sorts the lists of texts that have a duplicate in `live`.
fn sort_where_repeated(tree: &mut Tree, live: &Tree) {
    match (tree, live) {
        (Tree::Object(object), Tree::Object(_)) => {
            object
                .iter_mut()
                .for_each(|(key, value)| sort_where_repeated(value, &live[key.as_str()]));
        }
        (Tree::Array(items), Tree::Array(live))
            if (1..live.len()).any(|at| live[at].is_string() && live[..at].contains(&live[at])) =>
        {
            items.sort_by_key(Tree::to_string);
        }
        _ => {}
    }
}

fn of_strategic(error: &str, panic: &str) -> Option<Difference> {
    if error == "no elements in any of the given slices" {
        return Some(Difference::OrderOfNothing);
    }

    if error.ends_with("does not contain declared merge key: ") || panic.ends_with(" map[string]interface {}")
    {
        return Some(Difference::OrderWithoutMergeKey);
    }

    panic
        .ends_with("nil pointer dereference")
        .then_some(Difference::NullItem)
}

fn of_refusal(ours: &str, theirs: &str) -> Option<Difference> {
    if let Some((start, _)) = ours.split_once("error decoding set: ") {
        let is_fields = theirs
            .strip_prefix(start)?
            .starts_with("error decoding versioned set from ");

        return is_fields.then_some(Difference::WordsForInvalidFields);
    }

    let without_paths = |error: &str| {
        let (start, findings) = error.split_once("): ")?;

        let findings = findings
            .split("\n  ")
            .filter_map(|finding| Some(finding.split_once(": ")?.1.to_owned()));

        let mut findings: Vec<String> = findings.collect();
        findings.sort_unstable();
        Some((start.to_owned(), findings))
    };

    let is_compound = ours.contains("={") || ours.contains("=[");
    (is_compound && without_paths(ours)? == without_paths(theirs)?).then_some(Difference::WordsForCompoundKey)
}

fn is_invalid(error: &str) -> bool {
    [
        ": expected ",
        ": associative list with",
        ": not supported: associative list",
    ]
    .iter()
    .any(|finding| error.contains(finding))
}

fn drop_empty_items(tree: &mut Tree) {
    match tree {
        Tree::Object(object) => {
            object.retain(|key, value| key != "items" || !(value.is_null() || *value == json!([])));
            object.values_mut().for_each(drop_empty_items);
        }
        Tree::Array(items) => items.iter_mut().for_each(drop_empty_items),
        _ => {}
    }
}

fn of_update(
    question: &Tree,
    ours: &[Tree],
    theirs: &[Tree],
    ask: &mut dyn FnMut(&Tree) -> Tree,
) -> Option<Difference> {
    let stored = entries(&question["live"]["metadata"]["managedFields"]);
    let sent = entries(&question["sent"]["metadata"]["managedFields"]);

    let appliers = |all: &[Tree]| {
        all.iter()
            .filter(|entry| entry["operation"] == "Apply")
            .cloned()
            .collect::<Vec<_>>()
    };

    let is_capped = ours.len() - appliers(ours).len() == UPDATERS_MAX;

    if is_capped && [stored, sent].into_iter().any(has_late_ancient) && appliers(ours) == appliers(theirs) {
        return Some(Difference::AncientChangesLost);
    }

    // An update that changes nothing shows which entries upstream tidies.
    let mut idle = question.clone();
    idle["sent"] = question["live"].clone();
    let tidied = take_managers(&mut ask(&idle));

    if stored == tidied {
        return None;
    }

    let untidy: Vec<&Tree> = stored
        .iter()
        .chain(&tidied)
        .filter(|entry| stored.contains(entry) != tidied.contains(entry))
        .collect();

    let rest = |all: &[Tree]| {
        let rest = all
            .iter()
            .filter(|entry| !untidy.iter().any(|other| is_same_manager(entry, other)));

        rest.map(Tree::to_string).collect::<BTreeSet<_>>()
    };

    // If one stored entry is invalid, upstream stops tracking the managers.
    let is_dropped = tidied.is_empty() && theirs.is_empty();
    (is_dropped || rest(ours) == rest(theirs)).then_some(Difference::UntidyStoredManagers)
}

/// Returns whether an updater of the same version comes before `ancient-changes`.
fn has_late_ancient(all: &[Tree]) -> bool {
    let updaters = || all.iter().filter(|entry| entry["operation"] == "Update");

    let is_ancient =
        |entry: &&Tree| entry["manager"] == "ancient-changes" && entry["subresource"] != "status";

    updaters().filter(is_ancient).any(|ancient| {
        updaters()
            .filter(|other| other["apiVersion"] == ancient["apiVersion"])
            .any(|other| {
                // Of the names in the histories, only the same one with a subresource sorts before it.
                let wins_tie = other["manager"] == ancient["manager"] && !is_ancient(&other);
                (other["time"].as_str(), !wins_tie) < (ancient["time"].as_str(), true)
            })
    })
}

fn of_scale(question: &Tree, ours: &Tree, theirs: &Tree) -> Option<Difference> {
    let is_same_without = |is_left_out: &dyn Fn(&Tree) -> bool| {
        let [our_rest, rest] = [ours, theirs].map(|answer| {
            entries(&answer["parent"])
                .iter()
                .filter(|entry| !is_left_out(entry))
                .collect::<Vec<_>>()
        });

        ours["scale"] == theirs["scale"] && our_rest == rest
    };

    let is_idle = |entry: &Tree| {
        entry["fieldsV1"] == json!({}) || !entries(&question["versions"]).contains(&entry["apiVersion"])
    };

    let is_split = |entry: &Tree| {
        let is_in = |all: &Tree| entries(all).iter().any(|other| is_same_manager(entry, other));
        entry["operation"] == "Update" && is_in(&theirs["scale"]) && is_in(&question["sent"])
    };

    if is_same_without(&is_idle) {
        return Some(Difference::IdleManagersOfScale);
    }

    is_same_without(&|entry| is_idle(entry) || is_split(entry)).then_some(Difference::UpdaterOfReplicasSplit)
}

fn is_same_manager(a: &Tree, b: &Tree) -> bool {
    let text = |entry: &Tree, key: &str| entry[key].as_str().unwrap_or_default().to_owned();

    ["manager", "operation", "subresource"]
        .iter()
        .all(|key| text(a, key) == text(b, key))
}

fn take_managers(answer: &mut Tree) -> Vec<Tree> {
    let metadata = answer
        .pointer_mut("/object/metadata")
        .and_then(Tree::as_object_mut);

    entries(
        &metadata
            .and_then(|metadata| metadata.remove("managedFields"))
            .unwrap_or_default(),
    )
    .to_vec()
}

fn entries(list: &Tree) -> &[Tree] {
    list.as_array().map_or(&[], Vec::as_slice)
}
