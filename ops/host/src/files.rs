//! The files of an installation, and how they are replaced.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

pub(crate) const SETTINGS: &str = "/etc/kontiki";
pub(crate) const CONFIG: &str = "/etc/kontiki/config.yaml";
pub(crate) const TOKEN: &str = "/etc/kontiki/token";
pub(crate) const UNIT: &str = "/etc/systemd/system/kontiki.service";
pub(crate) const BINARY: &str = "/usr/local/bin/kontiki";
/// The programs that `kontiki upgrade apply` keeps on a host.
pub const UPGRADE_DIR: &str = "/usr/local/lib/kontiki-upgrade";

/// Writes a file beside its place and renames it, so that a running program can be replaced.
pub(crate) fn replace(
    path: &Path,
    mode: u32,
    write: impl FnOnce(&Path) -> std::io::Result<()>,
) -> std::io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("/"));
    std::fs::create_dir_all(folder)?;

    let next = folder.join(format!(
        ".{}.next",
        path.file_name().unwrap_or_default().to_string_lossy()
    ));

    let _ = std::fs::remove_file(&next);

    // Created with its mode, so that a token is never readable by others.
    std::os::unix::fs::OpenOptionsExt::mode(std::fs::OpenOptions::new().write(true).create_new(true), mode)
        .open(&next)?;

    write(&next)?;
    std::fs::set_permissions(&next, Permissions::from_mode(mode))?;

    // Otherwise a power cut can leave an empty file in the place of the program.
    std::fs::File::open(&next)?.sync_all()?;
    std::fs::rename(next, path)
}
