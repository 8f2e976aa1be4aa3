//! `kontiki local kubeconfig --merge`: adds the context of a local cluster to ~/.kube/config, and selects it.
//!
//! The context, its cluster and its user all get the name of the context, so that they replace only those of an earlier merge.

use std::fs::File;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode, FailureContext as _};
use command::output::answer;
use json_tree::{Value, json};
use kontiki_local::clusters::existing;

/// The target of the link that serves this program as the lock. kubectl creates a plain file, and respects either.
const LOCK_OWNER: &str = "kontiki";
/// How long another program may keep the lock. A change takes milliseconds, so the lock is then probably left over.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The file with which kubectl, too, keeps other programs from changing a kubeconfig.
struct KubeconfigLock {
    path: PathBuf,
    /// Locked too, so that the kernel shows whether the owner of the link still runs.
    _folder: File,
}

pub(super) fn run(name: &str) -> Result<(), Failure> {
    let source = existing(name)?.kubeconfig();
    let own = apiserver::read_yaml(&source).step("cannot read the kubeconfig of the cluster")?;

    // With sudo, the file must remain the user's.
    let folder = kontiki_local::become_caller()?.join(".kube");
    let path = folder.join("config");
    let what = format!("cannot merge into {}", path.display());

    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)
        .step(&what)?;

    let _lock = KubeconfigLock::take(&path, LOCK_WAIT_MAX)?;

    // A link stays a link.
    let target = path.canonicalize().unwrap_or_else(|_| path.clone());
    let merged = merge(read(&target)?, &own);
    durable::write(&target, durable::PRIVATE, apiserver::transfer::yaml(&merged)).step(&what)?;

    let context = own["current-context"].as_str().unwrap_or_default();
    answer(&format!("the current context of {} is {context}", path.display()))?;

    let selected = std::env::var_os("KUBECONFIG").unwrap_or_default();

    if !selected.is_empty() && std::env::split_paths(&selected).all(|file| file != path) {
        answer("kubectl reads this file after: unset KUBECONFIG")?;
    }

    Ok(())
}

/// Reads the user's kubeconfig. A missing or empty file has no entries.
fn read(path: &Path) -> Result<Value, Failure> {
    let empty = json!({"apiVersion": "v1", "kind": "Config"});

    match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(empty),
        Ok(bytes) if bytes.trim_ascii().is_empty() => return Ok(empty),
        _ => {}
    }

    let refused = |why: &str| {
        Failure::new(
            FailureCode::Usage,
            format!("cannot merge into {}", path.display()),
        )
        .why(why)
        .fix("nothing was changed; correct the file, or move it away")
    };

    let config = apiserver::read_yaml(path).map_err(|error| {
        // The further lines of an error in YAML may quote the file, which contains keys.
        refused(
            command::failure::with_causes(&error)
                .lines()
                .next()
                .unwrap_or_default(),
        )
    })?;

    let is_list = |key: &str| config[key].is_null() || config[key].is_array();

    if config.is_object() && ["clusters", "users", "contexts"].into_iter().all(is_list) {
        Ok(config)
    } else {
        Err(refused("it is not a kubeconfig"))
    }
}

/// Adds the only context of `own`. The namespace that the user has selected in an earlier one stays.
fn merge(mut config: Value, own: &Value) -> Value {
    let name = &own["current-context"];

    entry(&mut config["clusters"], name)["cluster"] = own["clusters"][0]["cluster"].clone();
    entry(&mut config["users"], name)["user"] = own["users"][0]["user"].clone();

    let context = &mut entry(&mut config["contexts"], name)["context"];
    let namespace = context["namespace"].as_str().map(str::to_owned);
    *context = json!({"cluster": name, "user": name});

    if let Some(namespace) = namespace {
        context["namespace"] = namespace.into();
    }

    config["current-context"] = name.clone();
    config
}

/// The entry of a list that has this name. It is added if it is missing.
fn entry<'a>(list: &'a mut Value, name: &Value) -> &'a mut Value {
    if list.is_null() {
        *list = json!([]);
    }

    let entries = list.as_array_mut().expect("checked when the file was read");
    let found = entries.iter().position(|entry| entry["name"] == *name);

    let index = found.unwrap_or_else(|| {
        entries.push(json!({"name": name}));
        entries.len() - 1
    });

    &mut entries[index]
}

impl KubeconfigLock {
    fn take(kubeconfig: &Path, patience: Duration) -> Result<Self, Failure> {
        let path = kubeconfig.with_extension("lock");
        let what = format!("cannot create {}", path.display());
        let folder = File::open(path.parent().expect("a file in a folder")).step(&what)?;

        // A merge that was killed has left its link. On NFS, where a folder cannot be locked, that is unknown.
        if folder.lock().is_ok() && path.read_link().is_ok_and(|owner| owner == Path::new(LOCK_OWNER)) {
            std::fs::remove_file(&path).step(&what)?;
        }

        let began = Instant::now();

        while let Err(error) = std::os::unix::fs::symlink(LOCK_OWNER, &path) {
            if error.kind() != std::io::ErrorKind::AlreadyExists {
                return Err(error).step(&what);
            }

            if began.elapsed() >= patience {
                let what = format!("another program is changing {}", kubeconfig.display());
                let fix = format!("try again; if no such program runs, remove {}", path.display());
                return Err(Failure::new(FailureCode::Conflict, what).fix(fix));
            }

            std::thread::sleep(LOCK_PAUSE);
        }

        Ok(Self {
            path,
            _folder: folder,
        })
    }
}

impl Drop for KubeconfigLock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lock_of_a_killed_merge_is_taken_over() {
        let folder = tempfile::tempdir().unwrap();
        let kubeconfig = folder.path().join("config");
        let lock = folder.path().join("config.lock");

        std::os::unix::fs::symlink(LOCK_OWNER, &lock).unwrap();
        drop(KubeconfigLock::take(&kubeconfig, Duration::ZERO).unwrap());

        File::create_new(&lock).unwrap();
        assert!(KubeconfigLock::take(&kubeconfig, Duration::ZERO).is_err());
        assert!(lock.is_file());
    }

    #[test]
    fn a_merge_waits_for_another_program() {
        let folder = tempfile::tempdir().unwrap();
        let lock = folder.path().join("config.lock");
        File::create_new(&lock).unwrap();

        std::thread::scope(|scope| {
            let merge =
                scope.spawn(|| KubeconfigLock::take(&folder.path().join("config"), Duration::MAX).is_ok());
            std::thread::sleep(LOCK_PAUSE * 2);
            assert!(!merge.is_finished());

            std::fs::remove_file(&lock).unwrap();
            assert!(merge.join().unwrap());
        });
    }
}
