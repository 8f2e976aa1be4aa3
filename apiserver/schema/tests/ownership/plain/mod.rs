//! The model: field ownership as plain algebra on sets of paths, and patches that copy. It takes no shortcut for shared maps, texts
//! or repeated applies. The modules of the same names in the crate explain the rules.

pub mod fields;
pub mod patch;
