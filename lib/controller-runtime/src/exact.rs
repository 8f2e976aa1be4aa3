//! Compact lists for views, which are kept for long and never grow.

use serde::{Deserialize, Deserializer};

/// Reads a list without spare capacity. A list that grows item by item has room for at least four, and most
/// lists of objects contain one.
///
/// # Errors
/// The input is not a list of such items.
pub fn exact<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    let items: Vec<T> = Vec::deserialize(deserializer)?;

    if items.capacity() == items.len() {
        return Ok(items);
    }

    // `shrink_to_fit` does not help: the allocator keeps a block in place if it is at least half full.
    let mut exact = Vec::with_capacity(items.len());
    exact.extend(items);
    Ok(exact)
}
