//! The file system of cgroups, version 1 and 2.

use std::io;
use std::path::{Path, PathBuf};

use crate::model::limits::{CPU_PERIOD_US, CgroupLimits};

/// The mounted hierarchies.
#[derive(Debug)]
pub(super) enum CgroupHierarchy {
    /// One hierarchy for each controller, or for a few controllers together.
    V1(Vec<PathBuf>),
    /// One hierarchy for all controllers.
    V2(PathBuf),
}

impl CgroupHierarchy {
    /// Finds the hierarchies below a mount point.
    pub fn at(mount: &Path) -> Self {
        if mount.join("cgroup.controllers").exists() {
            return CgroupHierarchy::V2(mount.to_owned());
        }

        let entries = std::fs::read_dir(mount).into_iter().flatten().flatten();

        // `cpu` is often a link to `cpu,cpuacct`. `unified` is a hierarchy of version 2 without controllers.
        let real = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));

        let mut found: Vec<PathBuf> = real
            .filter(|entry| entry.file_name() != "unified")
            .map(|entry| entry.path())
            .filter(|path| path.join("cgroup.procs").exists())
            .collect();

        found.sort();
        CgroupHierarchy::V1(found)
    }

    pub fn is_v2(&self) -> bool {
        matches!(self, CgroupHierarchy::V2(_))
    }

    /// Returns the mount point of a controller's hierarchy.
    fn hierarchy(&self, controller: &str) -> Option<&Path> {
        match self {
            CgroupHierarchy::V2(mount) => Some(mount),
            CgroupHierarchy::V1(all) => {
                let has = |path: &&PathBuf| {
                    let name = path.file_name().unwrap_or_default().to_string_lossy();
                    name.split(',').any(|part| part == controller)
                };

                all.iter().find(has).map(PathBuf::as_path)
            }
        }
    }

    /// Returns the directory of a cgroup in the hierarchy of a controller.
    pub fn directory(&self, controller: &str, path: &str) -> Option<PathBuf> {
        self.hierarchy(controller).map(|hierarchy| below(hierarchy, path))
    }

    fn directories(&self, path: &str) -> Vec<PathBuf> {
        match self {
            CgroupHierarchy::V2(mount) => vec![below(mount, path)],
            CgroupHierarchy::V1(all) => all.iter().map(|hierarchy| below(hierarchy, path)).collect(),
        }
    }

    pub fn exists(&self, path: &str) -> bool {
        self.directories(path).iter().any(|directory| directory.exists())
    }

    /// Creates a cgroup and its parents.
    pub fn create(&self, path: &str) -> io::Result<()> {
        match self {
            CgroupHierarchy::V2(mount) => create_v2(mount, path),
            CgroupHierarchy::V1(all) => all.iter().try_for_each(|hierarchy| {
                let directory = below(hierarchy, path);
                std::fs::create_dir_all(&directory).map_err(|error| named(&directory, &error))?;

                if hierarchy.ends_with("cpuset") {
                    inherit_cpuset(hierarchy, &directory)
                } else {
                    Ok(())
                }
            }),
        }
    }

    /// Writes the limits of a cgroup.
    pub fn write(&self, path: &str, limits: &CgroupLimits) -> io::Result<()> {
        for (controller, file, value) in files(limits, self.is_v2()) {
            let Some(directory) = self.directory(controller, path) else {
                continue;
            };

            // Kernels without a controller for processes or huge pages cannot limit them.
            if matches!(controller, "pids" | "hugetlb") && !self.has(controller) {
                continue;
            }

            // Linux limits the reservations of huge pages from 5.7 on.
            if file.contains(".rsvd.") && !directory.join(&file).exists() {
                continue;
            }

            let file = directory.join(file);
            std::fs::write(&file, value).map_err(|error| named(&file, &error))?;
        }

        Ok(())
    }

    /// Returns those limits that are higher than the present ones.
    pub fn raised(&self, path: &str, limits: &CgroupLimits) -> CgroupLimits {
        let present = |controller, v1: &str, v2: &str| {
            let file = self
                .directory(controller, path)?
                .join(if self.is_v2() { v2 } else { v1 });

            let text = std::fs::read_to_string(file).ok()?;

            // `max` and -1 stand for no limit.
            let number = text.split_whitespace().next()?.parse().unwrap_or(i64::MAX);
            Some(if number < 0 { i64::MAX } else { number })
        };

        let higher = |wanted: Option<i64>, present: Option<i64>| {
            wanted.filter(|wanted| present.is_none_or(|present| *wanted > present))
        };

        CgroupLimits {
            cpu_quota: higher(limits.cpu_quota, present("cpu", "cpu.cfs_quota_us", "cpu.max")),
            memory: higher(
                limits.memory,
                present("memory", "memory.limit_in_bytes", "memory.max"),
            ),
            ..CgroupLimits::default()
        }
    }

    /// Whether the host has a controller.
    pub fn has(&self, controller: &str) -> bool {
        match self {
            CgroupHierarchy::V1(_) => self.hierarchy(controller).is_some(),
            CgroupHierarchy::V2(mount) => {
                let available = std::fs::read_to_string(mount.join("cgroup.controllers")).unwrap_or_default();
                available.split_whitespace().any(|name| name == controller)
            }
        }
    }

    /// Removes a cgroup with those below it.
    pub fn remove(&self, path: &str) {
        self.directories(path)
            .iter()
            .for_each(|directory| remove_tree(directory));

        // The runtime also uses the hierarchy of version 2 that may be mounted beside those of version 1.
        if let CgroupHierarchy::V1(all) = self
            && let Some(mount) = all.first().and_then(|hierarchy| hierarchy.parent())
        {
            remove_tree(&below(&mount.join("unified"), path));
        }
    }

    /// Whether the kernel limits swap by cgroup.
    pub fn limits_swap(&self) -> bool {
        match self {
            CgroupHierarchy::V1(_) => self
                .directory("memory", "memory.memsw.limit_in_bytes")
                .is_some_and(|file| file.exists()),
            // The root has no limits, so the file is in the cgroup of this process.
            CgroupHierarchy::V2(mount) => {
                let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();

                let own = own
                    .lines()
                    .find_map(|line| line.strip_prefix("0::"))
                    .unwrap_or_default();

                below(mount, own).join("memory.swap.max").exists()
            }
        }
    }
}

/// Returns how many processes and threads the kernel permits.
pub(super) fn pids_max() -> Option<i64> {
    let read = |name: &str| {
        std::fs::read_to_string(format!("/proc/sys/kernel/{name}"))
            .ok()?
            .trim()
            .parse::<i64>()
            .ok()
    };

    [read("pid_max"), read("threads-max")].into_iter().flatten().min()
}

/// Returns the controller, the name and the content of each file that holds a limit.
fn files(limits: &CgroupLimits, is_v2: bool) -> Vec<(&'static str, String, String)> {
    let mut files = Vec::new();

    let mut add = |controller, v1: &str, v2: &str, value: String| {
        files.push((controller, if is_v2 { v2 } else { v1 }.to_owned(), value));
    };

    if let Some(shares) = limits.cpu_shares {
        let value = if is_v2 { cpu_weight(shares) } else { shares };
        add("cpu", "cpu.shares", "cpu.weight", value.to_string());
    }

    if let Some(quota) = limits.cpu_quota {
        if is_v2 {
            add("cpu", "", "cpu.max", format!("{quota} {CPU_PERIOD_US}"));
        } else {
            add("cpu", "cpu.cfs_period_us", "", CPU_PERIOD_US.to_string());
            add("cpu", "cpu.cfs_quota_us", "", quota.to_string());
        }
    }

    if let Some(memory) = limits.memory {
        add(
            "memory",
            "memory.limit_in_bytes",
            "memory.max",
            memory.to_string(),
        );
    }

    if let Some(protection) = limits.protection {
        add("memory", "", "memory.min", protection.min.to_string());
        add("memory", "", "memory.low", protection.low.to_string());
    }

    if let Some(pids) = limits.pids {
        add("pids", "pids.max", "pids.max", pids.to_string());
    }

    for (size, bytes) in &limits.huge_pages {
        for counter in [format!("hugetlb.{size}"), format!("hugetlb.{size}.rsvd")] {
            add(
                "hugetlb",
                &format!("{counter}.limit_in_bytes"),
                &format!("{counter}.max"),
                bytes.to_string(),
            );
        }
    }

    files
}

/// Converts CPU shares to the weight of cgroup v2.
pub(super) fn cpu_weight(shares: i64) -> i64 {
    1 + (shares - 2) * 9999 / 262_142
}

fn below(hierarchy: &Path, path: &str) -> PathBuf {
    hierarchy.join(path.trim_start_matches('/'))
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Copies the CPUs and memory nodes of the parent at every level. A new v1 cpuset has none, and no process can join it.
fn inherit_cpuset(hierarchy: &Path, dir: &Path) -> io::Result<()> {
    let Ok(relative) = dir.strip_prefix(hierarchy) else {
        return Ok(());
    };

    let mut level = hierarchy.to_owned();

    for part in relative.components() {
        let above = level.clone();
        level.push(part);

        for file in ["cpuset.cpus", "cpuset.mems"] {
            let own = std::fs::read_to_string(level.join(file))?;

            if own.trim().is_empty() {
                let inherited = std::fs::read_to_string(above.join(file))?;
                std::fs::write(level.join(file), inherited.trim()).map_err(|error| named(&level, &error))?;
            }
        }
    }

    Ok(())
}

fn create_v2(mount: &Path, path: &str) -> io::Result<()> {
    let mut level = mount.to_owned();

    for part in Path::new(path.trim_start_matches('/')).components() {
        delegate(&level);
        level.push(part);
        std::fs::create_dir_all(&level).map_err(|error| named(&level, &error))?;
    }

    // The runtime creates the containers' cgroups below, which need the controllers too.
    delegate(&level);
    Ok(())
}

/// Enables all available controllers for the children of a cgroup. A controller that cannot be enabled sets no limit.
fn delegate(dir: &Path) {
    let available = std::fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    let enabled = std::fs::read_to_string(dir.join("cgroup.subtree_control")).unwrap_or_default();
    let is_enabled = |name: &&str| enabled.split_whitespace().any(|enabled| enabled == *name);

    for controller in available.split_whitespace().filter(|name| !is_enabled(name)) {
        let _ = std::fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

/// Removes a cgroup after its children, which is the only order that the kernel permits. Its files need no removal, and
/// the kernel refuses it.
fn remove_tree(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path());
        } else if cfg!(test) {
            let _ = std::fs::remove_file(entry.path());
        }
    }

    let _ = std::fs::remove_dir(dir);
}
