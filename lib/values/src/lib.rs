//! Values that several components read and write as text, and limits for what they build from the input of users.
//!
//! Each module can be read by itself:
//!
//! - Values of the API: [`quantity`], [`time`], [`duration`], [`cidr`] and [`csi`].
//! - Formats of other programs: [`go`] (strings as Go prints them in error messages), [`percent`] (parts of URLs),
//!   [`http_date`], [`metrics`], [`mountinfo`], [`resolv_conf`] and [`shell`] (commands that users paste).
//! - Input of users: [`keys`] and [`patterns`], with the limits in [`budget`], [`compilation`] and [`work`].
//!
//! Every function is pure: it takes the time as an argument and does no I/O.

pub mod budget;
pub mod cidr;
pub mod compilation;
pub mod csi;
pub mod duration;
pub mod go;
pub mod http_date;
pub mod keys;
pub mod metrics;
pub mod mountinfo;
pub mod patterns;
pub mod percent;
pub mod quantity;
pub mod resolv_conf;
pub mod shell;
pub mod time;
pub mod work;

use json_tree::{Map, Value};

/// Creates a JSON object from its fields. If a name occurs twice, the last value is used.
pub fn object(fields: impl IntoIterator<Item = (String, Value)>) -> Map {
    fields.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_the_same_as_collected_ones() {
        let fields = || [("b", 1), ("a", 2), ("b", 3)].map(|(name, value)| (name.to_owned(), value.into()));
        assert_eq!(object(fields()), fields().into_iter().collect());
    }
}
