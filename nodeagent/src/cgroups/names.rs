//! The names of the cgroups, which depend on the driver.

use super::CgroupDriver;
use crate::model::resources::QosClass;

/// Computes the paths of cgroups.
#[derive(Debug, Clone)]
pub(super) struct CgroupNames {
    /// The parent of all pods' cgroups, such as `/kubepods`. If empty, the agent creates no cgroups.
    pub root: String,
    pub driver: CgroupDriver,
    /// CRI-O gives the cgroups of containers other names than containerd.
    pub is_cri_o: bool,
}

impl CgroupNames {
    /// Returns the cgroup that contains the pods of a class.
    pub fn level(&self, class: QosClass) -> String {
        self.path(class, None)
    }

    /// Returns the cgroup of a pod.
    pub fn pod(&self, class: QosClass, uid: &str) -> String {
        self.path(class, Some(format!("pod{uid}")))
    }

    /// Returns the cgroup that the runtime creates for a container.
    pub fn container(&self, class: QosClass, uid: &str, id: &str) -> String {
        let pod = self.pod(class, uid);

        match self.driver {
            CgroupDriver::Cgroupfs if self.is_cri_o => format!("{pod}/crio-{id}"),
            CgroupDriver::Cgroupfs => format!("{pod}/{id}"),
            CgroupDriver::Systemd if self.is_cri_o => format!("{pod}/crio-{id}.scope"),
            CgroupDriver::Systemd => format!("{pod}/cri-containerd-{id}.scope"),
        }
    }

    /// Returns a pod's cgroup for the runtime. It is a path with both drivers: runtimes and NRI plugins read the files there.
    pub fn for_runtime(&self, class: QosClass, uid: &str) -> String {
        if self.root.is_empty() {
            String::new()
        } else {
            self.pod(class, uid)
        }
    }

    fn path(&self, class: QosClass, pod: Option<String>) -> String {
        let level = match class {
            QosClass::Guaranteed => None,
            QosClass::Burstable => Some("burstable".to_owned()),
            QosClass::BestEffort => Some("besteffort".to_owned()),
        };

        let root = self
            .root
            .split('/')
            .filter(|part| !part.is_empty())
            .map(str::to_owned);

        let mut parts = root.chain(level).chain(pod);

        match self.driver {
            CgroupDriver::Cgroupfs => parts.map(|part| format!("/{part}")).collect(),
            CgroupDriver::Systemd => slices(&mut parts),
        }
    }
}

/// Returns the path of nested slices. The name of a slice contains those of its parents, separated by hyphens, so hyphens
/// in a part become underscores.
fn slices(parts: &mut dyn Iterator<Item = String>) -> String {
    let mut path = String::new();
    let mut name = String::new();

    for part in parts {
        if !name.is_empty() {
            name.push('-');
        }

        name.push_str(&part.replace('-', "_"));
        path = format!("{path}/{name}.slice");
    }

    path
}

/// Returns the last part of a path, which is the name of the unit.
pub(super) fn unit(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With the names of containerd, containers of CRI-O had no usage, and no resize of them saw their memory.
    #[test]
    fn containers_of_cri_o_have_its_prefix() {
        let container = |driver| {
            let names = CgroupNames {
                root: "/kubepods".into(),
                driver,
                is_cri_o: true,
            };

            names.container(QosClass::Guaranteed, "a", "x")
        };

        assert_eq!(container(CgroupDriver::Cgroupfs), "/kubepods/poda/crio-x");

        assert_eq!(
            container(CgroupDriver::Systemd),
            "/kubepods.slice/kubepods-poda.slice/crio-x.scope"
        );
    }

    #[test]
    fn names_follow_the_driver() {
        let names = |driver| CgroupNames {
            root: "/kubepods".into(),
            driver,
            is_cri_o: false,
        };

        let files = names(CgroupDriver::Cgroupfs);
        assert_eq!(files.level(QosClass::Guaranteed), "/kubepods");

        assert_eq!(
            files.pod(QosClass::Burstable, "a-1"),
            "/kubepods/burstable/poda-1"
        );

        assert_eq!(
            files.container(QosClass::Guaranteed, "a-1", "x"),
            "/kubepods/poda-1/x"
        );

        assert_eq!(
            files.for_runtime(QosClass::BestEffort, "a-1"),
            "/kubepods/besteffort/poda-1"
        );

        let slices = names(CgroupDriver::Systemd);
        assert_eq!(slices.level(QosClass::Guaranteed), "/kubepods.slice");

        assert_eq!(
            slices.level(QosClass::BestEffort),
            "/kubepods.slice/kubepods-besteffort.slice"
        );

        let burstable = "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-poda_1.slice";
        assert_eq!(slices.pod(QosClass::Burstable, "a-1"), burstable);

        assert_eq!(
            slices.container(QosClass::Burstable, "a-1", "x"),
            format!("{burstable}/cri-containerd-x.scope")
        );

        assert_eq!(
            slices.for_runtime(QosClass::Guaranteed, "a-1"),
            "/kubepods.slice/kubepods-poda_1.slice"
        );

        let none = CgroupNames {
            root: String::new(),
            driver: CgroupDriver::Systemd,
            is_cri_o: false,
        };

        assert_eq!(none.for_runtime(QosClass::Guaranteed, "a"), "");
    }
}
