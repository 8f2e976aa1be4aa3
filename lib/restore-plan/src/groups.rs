//! Finds the claims that must show one instant, because they share pods. A pod is the list of the names of its claims.

use std::collections::BTreeSet;

/// Divides claims into groups, such that no pod has claims of two groups.
pub fn groups(pods: &[Vec<String>], claims: &[String]) -> Vec<Vec<String>> {
    let mut left: BTreeSet<_> = claims.iter().cloned().collect();
    let mut groups = Vec::new();

    while let Some(first) = left.pop_first() {
        groups.push(linked(pods, vec![first], &mut |claim| left.remove(claim)));
    }

    groups
}

/// Adds the claims that share a pod with one of the group and that `accepts` accepts.
pub fn linked(
    pods: &[Vec<String>],
    mut group: Vec<String>,
    accepts: &mut dyn FnMut(&str) -> bool,
) -> Vec<String> {
    let mut next = 0;

    while let Some(claim) = group.get(next).cloned() {
        for other in pods.iter().filter(|claims| claims.contains(&claim)).flatten() {
            if !group.contains(other) && accepts(other) {
                group.push(other.clone());
            }
        }

        next += 1;
    }

    group
}
