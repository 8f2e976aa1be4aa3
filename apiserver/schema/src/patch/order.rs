//! The order of a merged list: first that of the patch, then the previous one.

use std::collections::BTreeMap;

use crate::Tree;

/// The positions of the items in a list. Items are identified by their merge key, or by their complete value if there
/// is none. The first of several equal items counts.
pub(super) struct ItemPositions<'a> {
    merge_key: Option<&'a str>,
    places: BTreeMap<ItemIdentity<'a>, usize>,
}

/// The identity of an item.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ItemIdentity<'a> {
    Text(&'a str),
    Whole(i64),
    /// The JSON of any other value. Equal values have the same text, because the keys of a tree are sorted.
    Other(String),
}

impl<'a> ItemPositions<'a> {
    pub(super) fn of(list: impl IntoIterator<Item = &'a Tree>, merge_key: Option<&'a str>) -> Self {
        let mut places = Self {
            merge_key,
            places: BTreeMap::new(),
        };

        for (at, item) in list.into_iter().enumerate() {
            places.put(item, at);
        }

        places
    }

    pub(super) fn at(&self, item: &'a Tree) -> Option<usize> {
        if self.places.is_empty() {
            return None;
        }

        self.places.get(&self.name(item)?).copied()
    }

    /// Adds an item. Returns `false` if there is an equal one already.
    pub(super) fn put(&mut self, item: &'a Tree, at: usize) -> bool {
        let Some(name) = self.name(item) else { return true };
        let known = self.places.len();
        self.places.entry(name).or_insert(at);
        self.places.len() > known
    }

    fn name(&self, item: &'a Tree) -> Option<ItemIdentity<'a>> {
        let value = self.merge_key.map_or(Some(item), |key| item.get(key))?;

        Some(match value {
            Tree::String(text) => ItemIdentity::Text(text),
            _ => value
                .as_i64()
                .map_or_else(|| ItemIdentity::Other(value.to_string()), ItemIdentity::Whole),
        })
    }
}

struct OrderedItem {
    item: Tree,
    wanted: Option<usize>,
    server: Option<usize>,
}

/// Sorts merged items. Items in `wanted` have the order of that list. The others keep the order of `server`, and are
/// placed between the items of `wanted` as in `server`.
///
/// ```text
/// merged a b c d   wanted d b   server a b c d   ->   a d b c
/// ```
pub(super) fn arrange(
    merged: Vec<Tree>,
    wanted: &ItemPositions<'_>,
    server: &ItemPositions<'_>,
) -> Vec<Tree> {
    if merged.len() < 2 {
        return merged;
    }

    let placed = merged.into_iter().map(|item| OrderedItem {
        wanted: wanted.at(&item),
        server: server.at(&item),
        item,
    });

    let (mut patch_items, mut server_items): (Vec<OrderedItem>, Vec<OrderedItem>) =
        placed.partition(|placed| placed.wanted.is_some());

    sort(&mut patch_items, |placed| placed.wanted);
    sort(&mut server_items, |placed| placed.server);
    interleave(server_items, patch_items)
}

/// Sorts items by position. An item without a position is not moved, and no other item is moved past it, as in
/// upstream's insertion sort. Comparing it as equal to all others would not be a total order, for which Rust's sort may
/// panic.
fn sort(items: &mut [OrderedItem], place: impl Fn(&OrderedItem) -> Option<usize>) {
    items
        .split_mut(|item| place(item).is_none())
        .for_each(|run| run.sort_by_key(&place));
}

fn interleave(server_items: Vec<OrderedItem>, patch_items: Vec<OrderedItem>) -> Vec<Tree> {
    let mut out = Vec::with_capacity(server_items.len() + patch_items.len());
    let mut left = server_items.into_iter().peekable();
    let mut right = patch_items.into_iter().peekable();

    while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
        let before = matches!((a.server, b.server), (Some(a), Some(b)) if a < b);
        out.extend(if before { left.next() } else { right.next() });
    }

    out.extend(left);
    out.extend(right);
    out.into_iter().map(|placed: OrderedItem| placed.item).collect()
}
