//! The kernel modules of the CNI plugin bandwidth. Without one of them, the plugin refuses a pod that has a limit.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::time::SystemTime;

use parking_lot::Mutex;

const MODULES: [&str; 5] = ["sch_tbf", "sch_ingress", "cls_u32", "act_mirred", "ifb"];

/// The result of reading the lists of modules.
struct ModuleSearch {
    /// When modules.dep was written, which the installation of a module does.
    listed: Option<SystemTime>,
    missing: Vec<&'static str>,
}

/// The modules that are known to be neither in the kernel nor loadable. The lists are long, so they are read again only after
/// a change.
pub fn missing_modules() -> Vec<&'static str> {
    static LAST: Mutex<Option<ModuleSearch>> = Mutex::new(None);

    let lists = Path::new("/lib/modules").join(&*rustix::system::uname().release().to_string_lossy());
    let listed = lists
        .join("modules.dep")
        .metadata()
        .and_then(|file| file.modified())
        .ok();

    let mut last = LAST.lock();
    last.take_if(|search| search.listed != listed);

    let search = last.get_or_insert_with(|| ModuleSearch {
        listed,
        missing: missing(&lists, Path::new("/sys/module")).unwrap_or_default(),
    });

    search.missing.clone()
}

/// `None` if the kernel's lists cannot be read.
fn missing(lists: &Path, loaded: &Path) -> Option<Vec<&'static str>> {
    let mut missing: Vec<_> = MODULES
        .into_iter()
        .filter(|name| !loaded.join(name).exists())
        .collect();

    for list in ["modules.builtin", "modules.dep"] {
        for line in BufReader::new(File::open(lists.join(list)).ok()?).lines() {
            let line = line.ok()?;
            let listed = line.split(".ko").next().and_then(|path| path.rsplit('/').next());
            missing.retain(|name| Some(*name) != listed);
        }
    }

    Some(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_is_missing_only_if_both_lists_lack_it_and_it_is_not_loaded() {
        let folder = tempfile::tempdir().expect("a directory");
        let dir = folder.path();
        let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).expect("written");
        write("modules.builtin", "kernel/net/sched/sch_tbf.ko\n");
        assert_eq!(missing(dir, dir), None);

        write(
            "modules.dep",
            "kernel/net/sched/cls_u32.ko.xz: kernel/a.ko.xz\nkernel/video/efifb.ko:\n",
        );

        write("sch_ingress", "");
        assert_eq!(missing(dir, dir), Some(vec!["act_mirred", "ifb"]));
    }
}
