//! CPU and memory of the node, its pods and their containers at one time.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::cgroup::{CgroupFiles, CpuStats, MemoryStats, PsiStats};
use super::machine;
use super::rates::CpuRates;
use crate::cgroups::Cgroups;
use crate::model::observed::{ObservedContainer, RuntimePod};

/// The cgroup of the machine.
pub const MACHINE: &str = "/";

/// Where the usage is read.
#[derive(Clone, Copy)]
pub struct UsageSource<'a> {
    pub cgroups: &'a Cgroups,
    pub pods: &'a [(Arc<Pod>, Arc<RuntimePod>)],
    pub rates: &'a CpuRates,
}

/// Usage of one cgroup.
#[derive(Debug, Default)]
pub struct CgroupUsage {
    /// Path of the cgroup; `None` if the agent creates no cgroups, so that nothing is known.
    pub path: Option<String>,
    pub cpu: Option<CpuStats>,
    /// Recent CPU usage in nanoseconds per second.
    pub nano_cores: Option<u64>,
    pub memory: Option<MemoryStats>,
    /// Pressure on CPU, memory and disks.
    pub pressure: [Option<PsiStats>; 3],
}

/// Usage of a pod with a running sandbox.
#[derive(Debug)]
pub struct PodUsage<'a> {
    pub pod: &'a Pod,
    pub observed: &'a RuntimePod,
    pub total: CgroupUsage,
    /// The running containers.
    pub containers: Vec<(&'a ObservedContainer, CgroupUsage)>,
}

/// Usage of the node.
#[derive(Debug)]
pub struct UsageSample<'a> {
    pub at: Timestamp,
    pub machine: CgroupUsage,
    /// All pods together.
    pub all: CgroupUsage,
    pub pods: Vec<PodUsage<'a>>,
}

impl<'a> UsageSource<'a> {
    /// The same source, or one for the totals of the node only.
    pub fn with_pods(self, with_pods: bool) -> Self {
        UsageSource {
            pods: if with_pods { self.pods } else { &[] },
            ..self
        }
    }

    /// Reads the usage.
    pub fn read(&self, now: Timestamp) -> UsageSample<'a> {
        let mut machine = self.cgroup(Some(MACHINE.to_owned()));
        machine.cpu = machine.cpu.or_else(machine::cpu);
        machine.memory = machine.memory.or_else(machine::memory);

        let pods = self.running().map(|(pod, observed)| PodUsage {
            containers: observed
                .running()
                .map(|container| (container, self.container(pod, &container.id)))
                .collect(),
            total: self.cgroup(self.cgroups.pod(pod)),
            pod,
            observed,
        });

        UsageSample {
            at: now,
            machine,
            all: self.cgroup(self.cgroups.all()),
            pods: pods.collect(),
        }
    }

    /// The CPU times of the cgroups that [`UsageSource::read`] reads.
    pub fn cpu_times(&self) -> Vec<(String, u64)> {
        let mut paths = vec![MACHINE.to_owned()];
        paths.extend(self.cgroups.all());

        for (pod, observed) in self.running() {
            paths.extend(
                observed
                    .running()
                    .filter_map(|container| self.cgroups.container(pod, &container.id)),
            );

            paths.extend(self.cgroups.pod(pod));
        }

        let read = |path: String| {
            let time = self.cpu_time(&path);
            let time = time.or_else(|| machine::cpu().filter(|_| path == MACHINE).map(|cpu| cpu.total))?;
            Some((path, time))
        };

        paths.into_iter().filter_map(read).collect()
    }

    /// The ids of the running containers whose cgroup is missing or has never had a process.
    pub fn uncounted(&self) -> Vec<String> {
        let containers = self
            .running()
            .flat_map(|(pod, observed)| observed.running().map(move |container| (pod, &container.id)));

        let is_uncounted = |(pod, id): &(&Pod, &String)| {
            let path = self.cgroups.container(pod, id);
            path.is_some_and(|path| self.cpu_time(&path).is_none_or(|time| time == 0))
        };

        containers
            .filter(is_uncounted)
            .map(|(_, id)| id.clone())
            .collect()
    }

    fn cpu_time(&self, path: &str) -> Option<u64> {
        CgroupFiles(&|controller| self.cgroups.directory(controller, path)).cpu_time()
    }

    fn container(&self, pod: &Pod, id: &str) -> CgroupUsage {
        let of_cgroup = self.cgroup(self.cgroups.container(pod, id));

        let Some(reading) = self.rates.sandboxed.of(id) else {
            return of_cgroup;
        };

        let cpu = CpuStats {
            total: reading.cpu_time,
            ..CpuStats::default()
        };

        CgroupUsage {
            cpu: Some(cpu),
            nano_cores: reading.nano_cores,
            memory: Some(reading.memory),
            ..of_cgroup
        }
    }

    /// The pods with a running sandbox.
    fn running(&self) -> impl Iterator<Item = (&'a Pod, &'a RuntimePod)> + use<'a> {
        let is_running = |observed: &RuntimePod| observed.sandboxes.iter().any(|sandbox| sandbox.ready);
        let running = self.pods.iter().filter(move |(_, observed)| is_running(observed));
        running.map(|(pod, observed)| (pod.as_ref(), observed.as_ref()))
    }

    fn cgroup(&self, path: Option<String>) -> CgroupUsage {
        let Some(path) = path else {
            return CgroupUsage::default();
        };

        let locate = |controller: &str| self.cgroups.directory(controller, &path);
        let files = CgroupFiles(&locate);
        let cpu = files.cpu();
        let memory = files.memory();
        let pressure = ["cpu", "memory", "io"].map(|resource| files.pressure(resource));

        CgroupUsage {
            cpu,
            memory,
            nano_cores: self.rates.of(&path),
            pressure,
            path: Some(path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{CgroupFixture, pod};
    use super::*;
    use crate::cgroups::CgroupDriver;

    #[test]
    fn usage_is_read_where_the_driver_creates_cgroups() {
        let slice = "/kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-podu.slice";

        let cases = [
            (
                CgroupDriver::Cgroupfs,
                "/kubepods",
                "/kubepods/besteffort/podu",
                "/kubepods/besteffort/podu/id-a",
            ),
            (
                CgroupDriver::Systemd,
                "/kubepods.slice",
                slice,
                &*format!("{slice}/cri-containerd-id-a.scope"),
            ),
        ];

        for (driver, all, of_pod, of_container) in cases {
            let fixture = CgroupFixture::new(driver);

            for (path, cpu) in [(all, 3), (of_pod, 2), (of_container, 1)] {
                fixture.add(path, cpu, 1000);
            }

            let pods = [pod()];
            let rates = CpuRates::default();

            let source = UsageSource {
                cgroups: &fixture.cgroups,
                pods: &pods,
                rates: &rates,
            };

            let snapshot = source.read(Timestamp::UNIX_EPOCH);

            let [usage] = snapshot.pods.as_slice() else {
                panic!("one pod")
            };

            let measured = [&snapshot.all, &usage.total, &usage.containers[0].1];

            let found =
                measured.map(|measured| (measured.path.as_deref(), measured.cpu.map(|cpu| cpu.total)));

            let expected = [(all, 3000), (of_pod, 2000), (of_container, 1000)];

            assert_eq!(
                found,
                expected.map(|(path, cpu)| (Some(path), Some(cpu))),
                "{driver:?}"
            );

            let times = source.cpu_times();

            for (path, cpu) in expected {
                assert!(times.contains(&(path.to_owned(), cpu)), "{path} in {times:?}");
            }
        }
    }
}
