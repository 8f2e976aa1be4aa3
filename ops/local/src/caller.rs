//! The user who runs a command. With sudo that is the user who called sudo: the cluster's directory is in their home and
//! belongs to them, so that kubectl works without sudo, and commands find a cluster with and without sudo.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::lchown;
use std::path::{Path, PathBuf};

use command::failure::{Failure, FailureCode, FailureContext as _};
use nix::unistd::{Gid, Uid, User, geteuid, setgid, setgroups, setuid};

/// The ids of the user who called sudo, if this process runs as root because of it.
fn sudo() -> Option<(u32, u32)> {
    if !geteuid().is_root() {
        return None;
    }

    let id = |name: &str| std::env::var(name).ok()?.parse().ok();
    Some((id("SUDO_UID")?, id("SUDO_GID")?)).filter(|(user, _)| *user != 0)
}

/// A command of this program, as the user has to type it: with sudo if they typed it now.
pub fn command(words: &str) -> String {
    let sudo = if sudo().is_some() { "sudo " } else { "" };
    format!("{sudo}kontiki {}", words.trim_end())
}

/// Gives up the permissions that sudo has granted to this process, and returns the home directory of the user.
///
/// # Errors
/// The user has no home directory, or the kernel refuses the change.
pub fn become_caller() -> Result<PathBuf, Failure> {
    let home = match sudo() {
        Some((user, group)) => {
            let user = Uid::from_raw(user);
            let group = Gid::from_raw(group);

            setgroups(&[group])
                .and_then(|()| setgid(group))
                .and_then(|()| setuid(user))
                .step("cannot continue as the user who called sudo")?;

            User::from_uid(user).ok().flatten().map(|user| user.dir)
        }
        None => std::env::home_dir(),
    };

    home.filter(|home| home.is_absolute()).ok_or_else(|| {
        Failure::new(FailureCode::Usage, "cannot determine the home directory")
            .fix("set HOME, and run the command without sudo")
    })
}

/// The directories for the user's data in which a cluster may be; a new cluster is created in the first one.
///
/// # Errors
/// Neither HOME nor XDG_DATA_HOME is set.
pub fn data_homes() -> Result<Vec<PathBuf>, Failure> {
    let home = sudo().and_then(|(user, _)| User::from_uid(Uid::from_raw(user)).ok().flatten());

    let homes = candidates(
        std::env::var_os("XDG_DATA_HOME"),
        home.map(|user| user.dir.into_os_string()),
        std::env::var_os("HOME"),
    );

    if homes.is_empty() {
        return Err(
            Failure::new(FailureCode::Usage, "cannot determine the data directory")
                .why("neither HOME nor XDG_DATA_HOME is set"),
        );
    }

    Ok(homes)
}

/// The home of root is last: clusters that older versions created with sudo are there.
fn candidates(data: Option<OsString>, caller: Option<OsString>, home: Option<OsString>) -> Vec<PathBuf> {
    let below = |home: OsString| Path::new(&home).join(".local/share").into_os_string();
    let mut found = Vec::new();

    for folder in [
        data,
        caller.map(below),
        home.filter(|home| !home.is_empty()).map(below),
    ] {
        // The specification of XDG_DATA_HOME demands that relative paths are ignored.
        let folder = folder.map(PathBuf::from).filter(|folder| folder.is_absolute());
        found.extend(folder.filter(|folder| !found.contains(folder)));
    }

    found
}

/// Creates a directory. It and the directories above it that did not exist belong to the user.
pub fn create_directory(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|folder| !folder.exists()).collect();
    std::fs::create_dir_all(path)?;

    if let Some((user, group)) = sudo() {
        for folder in missing {
            lchown(folder, Some(user), Some(group))?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_in_the_home_of_the_user_who_called_sudo() {
        let homes = |data: &str, caller: Option<&str>, home: &str| -> Vec<String> {
            let given = |text: &str| Some(OsString::from(text));

            candidates(given(data), caller.and_then(given), given(home))
                .iter()
                .map(|path| path.display().to_string())
                .collect()
        };

        assert_eq!(homes("", None, "/home/ann"), ["/home/ann/.local/share"]);

        assert_eq!(
            homes("", Some("/home/ann"), "/root"),
            ["/home/ann/.local/share", "/root/.local/share"]
        );

        assert_eq!(
            homes("", Some("/home/ann"), "/home/ann"),
            ["/home/ann/.local/share"]
        );

        assert_eq!(
            homes("/data", None, "/home/ann"),
            ["/data", "/home/ann/.local/share"]
        );

        assert_eq!(homes("data", None, ""), [""; 0]);
    }
}
