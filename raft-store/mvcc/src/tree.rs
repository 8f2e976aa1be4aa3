//! A persistent B-tree of ordered elements. A clone shares all nodes, and a change copies only those on its path.
//!
//! The caller passes the order with each operation, as to [`slice::binary_search_by`]. A branch has no keys: it is searched by the
//! first element below each child. Copying a branch therefore copies only pointers, and no removed element stays in memory as a key.

use std::cmp::Ordering;
use std::slice;
use std::sync::Arc;

/// The most elements or children of a node. Copying a node changes the reference count of each.
const WIDTH_MAX: usize = 16;
/// The fewest, except in the root.
const WIDTH_MIN: usize = 4;
/// The width in a tree that is built at once. It leaves room for insertions.
const WIDTH_BUILT: usize = 12;

#[derive(Debug, Clone)]
pub(crate) struct BTree<T> {
    root: Option<BTreeNode<T>>,
    len: usize,
}

/// All leaves have the same depth.
#[derive(Debug, Clone)]
enum BTreeNode<T> {
    Leaf(Arc<[T]>),
    Branch(Arc<[BTreeNode<T>]>),
}

/// The elements from a position on.
pub(crate) struct BTreeIter<'a, T> {
    leaf: slice::Iter<'a, T>,
    /// The remaining children of each branch above the leaf.
    above: Vec<slice::Iter<'a, BTreeNode<T>>>,
}

impl<T> Default for BTree<T> {
    fn default() -> Self {
        Self { root: None, len: 0 }
    }
}

impl<T: Clone> BTree<T> {
    /// Builds a tree from ascending elements, without comparing them.
    pub(crate) fn from_sorted(elements: Vec<T>) -> Self {
        let len = elements.len();
        let mut nodes = grouped(elements, BTreeNode::Leaf);

        while nodes.len() > 1 {
            nodes = grouped(nodes, BTreeNode::Branch);
        }

        Self {
            root: nodes.pop(),
            len,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get(&self, order: impl Fn(&T) -> Ordering) -> Option<&T> {
        self.search(order)?.ok()
    }

    /// The element, or else one that is next to its position. `None` if the tree is empty.
    pub(crate) fn search(&self, order: impl Fn(&T) -> Ordering) -> Option<Result<&T, &T>> {
        let mut node = self.root.as_ref()?;

        loop {
            match node {
                BTreeNode::Branch(children) => node = &children[child_at(children, &order)],
                BTreeNode::Leaf(elements) => {
                    let found = position(elements, &order);

                    return Some(
                        found
                            .map(|at| &elements[at])
                            .map_err(|at| &elements[at.saturating_sub(1)]),
                    );
                }
            }
        }
    }

    /// The caller must not change the position of the element in the order.
    pub(crate) fn get_mut(&mut self, order: impl Fn(&T) -> Ordering) -> Option<&mut T> {
        let mut node = self.root.as_mut()?;

        loop {
            match node {
                BTreeNode::Branch(children) => {
                    let at = child_at(children, &order);
                    node = &mut Arc::make_mut(children)[at];
                }
                BTreeNode::Leaf(elements) => {
                    let at = position(elements, &order).ok()?;
                    return Some(&mut Arc::make_mut(elements)[at]);
                }
            }
        }
    }

    /// Adds an element that the tree does not have.
    pub(crate) fn insert(&mut self, order: impl Fn(&T) -> Ordering, element: T) {
        self.len += 1;

        self.root = Some(match self.root.take() {
            None => BTreeNode::Leaf([element].into()),
            Some(mut root) => match root.insert(&order, element) {
                Some(second) => BTreeNode::Branch([root, second].into()),
                None => root,
            },
        });
    }

    /// Removes an element that the tree has.
    pub(crate) fn remove(&mut self, order: impl Fn(&T) -> Ordering) {
        let mut root = self.root.take().expect("the element to remove is in the tree");
        root.remove(&order);
        self.len -= 1;

        self.root = match root {
            BTreeNode::Leaf(elements) if elements.is_empty() => None,
            BTreeNode::Branch(children) if children.len() == 1 => Some(children[0].clone()),
            root => Some(root),
        };
    }

    pub(crate) fn iter(&self) -> BTreeIter<'_, T> {
        let mut iter = BTreeIter {
            leaf: [].iter(),
            above: Vec::new(),
        };

        self.root.iter().for_each(|root| iter.descend(root));
        iter
    }

    /// The elements that follow those for which `is_before` holds.
    pub(crate) fn iter_from(&self, is_before: impl Fn(&T) -> bool) -> BTreeIter<'_, T> {
        let mut iter = BTreeIter {
            leaf: [].iter(),
            above: Vec::new(),
        };

        let mut next = self.root.as_ref();

        while let Some(node) = next.take() {
            match node {
                BTreeNode::Leaf(elements) => {
                    iter.leaf = elements[elements.partition_point(&is_before)..].iter()
                }
                BTreeNode::Branch(children) => {
                    let at = children[1..].partition_point(|child| is_before(child.first()));
                    iter.above.push(children[at + 1..].iter());
                    next = Some(&children[at]);
                }
            }
        }

        iter
    }
}

impl<T: Clone> BTreeNode<T> {
    fn first(&self) -> &T {
        let mut node = self;

        loop {
            match node {
                Self::Branch(children) => node = &children[0],
                Self::Leaf(elements) => return &elements[0],
            }
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Branch(children) => children.len(),
            Self::Leaf(elements) => elements.len(),
        }
    }

    /// Returns the second half of this node if it had to be split.
    fn insert(&mut self, order: &impl Fn(&T) -> Ordering, element: T) -> Option<Self> {
        match self {
            Self::Leaf(elements) => {
                let at = position(elements, order).expect_err("the element to insert is not in the tree");
                *elements = spliced(elements, at..at, Some(element));
                split(elements).map(Self::Leaf)
            }
            Self::Branch(children) => {
                let at = child_at(children, order);
                let second = Arc::make_mut(children)[at].insert(order, element)?;
                *children = spliced(children, at + 1..at + 1, Some(second));
                split(children).map(Self::Branch)
            }
        }
    }

    /// May leave this node too narrow, which its parent repairs.
    fn remove(&mut self, order: &impl Fn(&T) -> Ordering) {
        match self {
            Self::Leaf(elements) => {
                let at = position(elements, order).expect("the element to remove is in the tree");
                *elements = spliced(elements, at..at + 1, None);
            }
            Self::Branch(children) => {
                let at = child_at(children, order);
                let own = Arc::make_mut(children);
                own[at].remove(order);

                if own[at].width() < WIDTH_MIN {
                    let first = at.saturating_sub(1);
                    let second = own[first + 1].clone();
                    let rest = own[first].append(&second);
                    *children = spliced(children, first + 1..first + 2, rest);
                }
            }
        }
    }

    /// Takes over the contents of the next node, and returns what does not fit.
    fn append(&mut self, next: &Self) -> Option<Self> {
        fn append<E: Clone>(own: &mut Arc<[E]>, next: &[E]) -> Option<Arc<[E]>> {
            *own = own.iter().chain(next).cloned().collect();
            split(own)
        }

        match (self, next) {
            (Self::Leaf(own), Self::Leaf(next)) => append(own, next).map(Self::Leaf),
            (Self::Branch(own), Self::Branch(next)) => append(own, next).map(Self::Branch),
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

impl<'a, T> BTreeIter<'a, T> {
    fn descend(&mut self, mut node: &'a BTreeNode<T>) {
        loop {
            match node {
                BTreeNode::Leaf(elements) => return self.leaf = elements.iter(),
                BTreeNode::Branch(children) => {
                    self.above.push(children[1..].iter());
                    node = &children[0];
                }
            }
        }
    }
}

impl<'a, T> Iterator for BTreeIter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        loop {
            if let Some(element) = self.leaf.next() {
                return Some(element);
            }

            match self.above.last_mut()?.next() {
                Some(node) => self.descend(node),
                None => drop(self.above.pop()),
            }
        }
    }
}

/// As [`slice::binary_search_by`], but it ends at an equal element: comparisons cost more than mispredicted branches here.
fn position<E>(items: &[E], order: impl Fn(&E) -> Ordering) -> Result<usize, usize> {
    let mut start = 0;
    let mut end = items.len();

    while start < end {
        let middle = (start + end) / 2;

        match order(&items[middle]) {
            Ordering::Less => start = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => end = middle,
        }
    }

    Err(start)
}

/// The child to which an element belongs.
fn child_at<T: Clone>(children: &[BTreeNode<T>], order: &impl Fn(&T) -> Ordering) -> usize {
    position(&children[1..], |child| order(child.first())).map_or_else(|at| at, |at| at + 1)
}

fn spliced<E: Clone>(items: &[E], replaced: std::ops::Range<usize>, item: Option<E>) -> Arc<[E]> {
    items[..replaced.start]
        .iter()
        .cloned()
        .chain(item)
        .chain(items[replaced.end..].iter().cloned())
        .collect()
}

fn split<E: Clone>(items: &mut Arc<[E]>) -> Option<Arc<[E]>> {
    if items.len() <= WIDTH_MAX {
        return None;
    }

    let (first, second) = items.split_at(items.len() / 2);
    let first = first.into();
    let second = second.into();
    *items = first;
    Some(second)
}

/// Distributes items evenly to nodes.
fn grouped<E, T>(items: Vec<E>, node: fn(Arc<[E]>) -> BTreeNode<T>) -> Vec<BTreeNode<T>> {
    let count = items.len().div_ceil(WIDTH_BUILT);
    let mut items = items.into_iter();

    let mut take = |left: usize| {
        let width = items.len() / left;
        node((0..width).map(|_| items.next().expect("counted above")).collect())
    };

    (1..=count).rev().map(&mut take).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Checks the widths, and returns the depth.
    fn depth(node: &BTreeNode<(u64, u64)>, width_min: usize) -> usize {
        assert!(
            (width_min..=WIDTH_MAX).contains(&node.width()),
            "{}",
            node.width()
        );

        let BTreeNode::Branch(children) = node else {
            return 1;
        };

        let depths: Vec<_> = children.iter().map(|child| depth(child, WIDTH_MIN)).collect();
        assert!(depths.len() > 1 && depths.iter().all(|depth| *depth == depths[0]));
        depths[0] + 1
    }

    fn check(tree: &BTree<(u64, u64)>, model: &BTreeMap<u64, u64>, from: u64) -> usize {
        assert_eq!(tree.len(), model.len());
        assert!(tree.iter().copied().eq(model.clone()));
        let rest = model.range(from..).map(|(key, value)| (*key, *value));
        assert!(tree.iter_from(|own| own.0 < from).copied().eq(rest));
        tree.root.as_ref().map_or(0, |root| depth(root, 1))
    }

    #[test]
    fn a_tree_and_its_clones_agree_with_maps() {
        let mut tree = BTree::<(u64, u64)>::default();
        let mut model = BTreeMap::new();
        let mut clones = Vec::new();

        for step in 0..30_000_u64 {
            let random = crate::hash::mix(step, "");
            let key = random % 4000;
            let grows = step < 12_000;

            let key = if grows {
                key
            } else {
                model
                    .range(key..)
                    .chain(&model)
                    .next()
                    .map_or(key, |(key, _)| *key)
            };

            let order = |own: &(u64, u64)| own.0.cmp(&key);
            assert_eq!(tree.get(order).map(|own| own.1), model.get(&key).copied());

            if (random >> 32).is_multiple_of(if grows { 8 } else { 2 }) && model.remove(&key).is_some() {
                tree.remove(order);
            } else if model.insert(key, step).is_some() {
                tree.get_mut(order).unwrap().1 = step;
            } else {
                tree.insert(order, (key, step));
            }

            if step % 397 == 0 {
                clones.push((tree.clone(), model.clone(), key));
            }
        }

        let depths: Vec<_> = clones
            .iter()
            .map(|(tree, model, key)| check(tree, model, *key))
            .collect();

        assert!(depths.contains(&4) && depths.last() <= Some(&1), "{depths:?}");
    }

    #[test]
    fn a_tree_of_any_size_is_built_at_once() {
        for len in (0..320).chain([1728, 1729]) {
            let model: BTreeMap<_, _> = (0..len).map(|key| (key, key)).collect();

            check(
                &BTree::from_sorted(model.clone().into_iter().collect::<Vec<_>>()),
                &model,
                len / 2,
            );
        }
    }
}
