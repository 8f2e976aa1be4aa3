//! The order of a merged list: first that of the patch, then the previous one.

use std::collections::BTreeMap;

use schema::Tree;

pub(super) struct ItemPositions<'a> {
    merge_key: Option<&'a str>,
    places: BTreeMap<String, usize>,
}

impl<'a> ItemPositions<'a> {
    pub(super) fn of(list: &[Tree], merge_key: Option<&'a str>) -> Self {
        let mut places = Self { merge_key, places: BTreeMap::new() };
        for (at, item) in list.iter().enumerate() {
            places.put(item, at);
        }
        places
    }

    pub(super) fn at(&self, item: &Tree) -> Option<usize> {
        self.places.get(&self.name(item)?).copied()
    }

    pub(super) fn put(&mut self, item: &Tree, at: usize) -> bool {
        let Some(name) = self.name(item) else { return true };
        let known = self.places.len();
        self.places.entry(name).or_insert(at);
        self.places.len() > known
    }

    fn name(&self, item: &Tree) -> Option<String> {
        match self.merge_key {
            Some(key) => item.get(key).map(Tree::to_string),
            None => Some(item.to_string()),
        }
    }
}

struct OrderedItem {
    item: Tree,
    wanted: Option<usize>,
    server: Option<usize>,
}

pub(super) fn arrange(
    merged: Vec<Tree>,
    wanted: &[Tree],
    server: &[Tree],
    merge_key: Option<&str>,
) -> Vec<Tree> {
    let (wanted, server) = (ItemPositions::of(wanted, merge_key), ItemPositions::of(server, merge_key));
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

fn sort(items: &mut [OrderedItem], place: impl Fn(&OrderedItem) -> Option<usize>) {
    items.split_mut(|item| place(item).is_none()).for_each(|run| run.sort_by_key(&place));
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
