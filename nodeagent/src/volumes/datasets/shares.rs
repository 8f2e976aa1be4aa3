//! Shares out among namespaces what a node has for kept data: the space on its disk, and the lists in its Node object.

use std::collections::BTreeMap;

/// The data of one namespace that was deleted, or that was replaced. Only an administrator replaces data, so the deletions of a
/// tenant take nothing from that share, also in the same namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ListShare {
    /// Empty if it is unknown.
    pub(super) namespace: String,
    pub(super) is_replaced: bool,
}

/// The order for a list that may be cut: the newest item of each share, then the second newest of each, and so on. `kept` has the
/// oldest first.
pub(super) fn order_of_listing<T>(kept: Vec<(ListShare, T)>) -> Vec<T> {
    let mut counts = BTreeMap::<ListShare, usize>::new();

    let with_turn = |(share, item)| {
        let count = counts.entry(share).or_default();
        *count += 1;
        (*count, item)
    };

    let mut ranked: Vec<_> = kept.into_iter().rev().map(with_turn).collect();
    ranked.sort_by_key(|(turn, _)| *turn);
    ranked.into_iter().map(|(_, item)| item).collect()
}

/// The order for a disk that is short of space. `kept` has the namespace and the bytes of each item, the oldest first.
pub(super) fn order_of_removal<T>(kept: Vec<(String, u64, T)>) -> Vec<T> {
    let mut totals = BTreeMap::<String, u64>::new();

    // What the namespace still keeps when the turn of an item comes.
    let with_rest = |(namespace, bytes, item)| {
        let total = totals.entry(namespace).or_default();
        *total += bytes;
        (*total, item)
    };

    let mut ranked: Vec<_> = kept.into_iter().rev().map(with_rest).collect();
    ranked.sort_by_key(|(rest, _)| *rest);
    ranked.into_iter().rev().map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tenant that deleted 101 claims pushed the data for an undo in another namespace out of the list.
    #[test]
    fn many_deletions_displace_only_those_of_their_own_namespace() {
        let share = |namespace: &str, is_replaced| ListShare {
            namespace: namespace.to_owned(),
            is_replaced,
        };

        let mut kept = vec![
            (share("shop", true), "replaced first"),
            (share("shop", true), "replaced later"),
            (share("shop", false), "deleted"),
            (share("lab", true), "replaced in lab"),
        ];

        kept.extend(vec![(share("lab", false), "of a test"); 1000]);

        assert_eq!(
            order_of_listing(kept)[..6],
            [
                "of a test",
                "replaced in lab",
                "deleted",
                "replaced later",
                "of a test",
                "replaced first"
            ]
        );
    }

    #[test]
    fn the_namespace_that_keeps_the_most_loses_its_oldest_data() {
        let order = |kept: &[(&str, u64)]| {
            let numbered = kept.iter().enumerate();

            order_of_removal(
                numbered
                    .map(|(at, (namespace, bytes))| ((*namespace).to_owned(), *bytes, at))
                    .collect(),
            )
        };

        assert_eq!(
            order(&[("shop", 5), ("lab", 100), ("lab", 1), ("lab", 100)]),
            [1, 2, 3, 0]
        );

        assert_eq!(order(&[("shop", 150), ("lab", 100), ("lab", 100)]), [1, 0, 2]);
        assert_eq!(order(&[("a", 5), ("b", 5), ("a", 0), ("a", 0)]), [0, 1, 2, 3]);
    }
}
