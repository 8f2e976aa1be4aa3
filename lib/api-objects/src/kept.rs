//! The copies that a node keeps after their volume was deleted or got another copy, as a source for a restore.
//!
//! Such a copy has the data of every moment from its last change until it was set aside. The list of a node only confirms what
//! the earlier versions of a volume say, so a node cannot attract a volume by listing it.

use jiff::Timestamp;
use json_tree::Value;

use crate::copies::Place;
use crate::directories::annotation;

/// Annotation of a Node, as [`listing`] writes it.
pub const COPIES: &str = "kontiki.local/kept-copies";
/// Annotation of a volume: the revisions whose restore undoes an earlier restore, separated by commas. At each of them, the
/// volume named the copy that was then replaced.
const UNDO: &str = "kontiki.local/undo-revisions";

/// Copies in [`COPIES`]. They add about 7 KiB to the Node object.
const LISTED_MAX: usize = 100;
/// Revisions in [`UNDO`]: enough for a search for the right moment.
const UNDO_MAX: usize = 32;

/// The value of [`COPIES`] for copies with the times of their last changes, the newest first.
pub fn listing<'a>(kept: impl Iterator<Item = (&'a Place, Timestamp)>) -> Option<String> {
    let item =
        |(place, changed): (&Place, Timestamp)| format!("{}={}", place.directory(), changed.as_millisecond());
    let items = Vec::from_iter(kept.take(LISTED_MAX).map(item));
    (!items.is_empty()).then(|| items.join(","))
}

/// The time after which no file of a copy has changed; `None` if the node does not list it.
pub fn last_change(node: &Value, place: &Place) -> Option<Timestamp> {
    let prefix = format!("{}=", place.directory());
    let milliseconds = annotation(node, COPIES)?.split(',').find_map(|item| item.strip_prefix(&prefix))?;
    Timestamp::from_millisecond(milliseconds.parse().ok()?).ok()
}

/// Records that a restore has replaced the copy that the volume named at a revision.
pub fn record_undo(volume: &mut Value, revision: u64) {
    let newest = revision.to_string();
    let earlier = annotation(volume, UNDO).into_iter().flat_map(|all| all.split(','));
    let all = Vec::from_iter([newest.as_str()].into_iter().chain(earlier).take(UNDO_MAX)).join(",");
    volume["metadata"]["annotations"][UNDO] = all.into();
}

/// Whether [`record_undo`] was called with this revision.
pub fn is_undo(volume: &Value, revision: u64) -> bool {
    annotation(volume, UNDO).is_some_and(|all| all.split(',').any(|one| one.parse() == Ok(revision)))
}
