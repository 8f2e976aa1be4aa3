//! The Node object: its registration, status and lease, and the facts about the host.
//!
//! Upstream: `pkg/kubelet`, `pkg/kubelet/nodestatus`.

pub mod cni;
mod extended;
pub mod facts;
mod handlers;
pub mod labels;
pub mod lease;
pub mod object;
pub mod resolver;
pub mod support;
pub mod sync;

use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Creates a directory, and its parents, that other users cannot read.
pub fn private_directory(path: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o750).create(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o750))
}
