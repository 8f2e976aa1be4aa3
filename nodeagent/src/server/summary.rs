//! `/stats/summary`: the Summary API of the kubelet.
//!
//! Upstream: `pkg/kubelet/server/stats`, `k8s.io/kubelet/pkg/apis/stats/v1alpha1`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use api_objects::directories::ROOT;
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Volume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::AgentOptions;
use crate::cgroups::Cgroups;
use crate::model::spec;
use crate::usage::cgroup::{MemoryStats, PsiStats};
use crate::usage::disk::{DiskUsage, DiskUsageCache, FsStats, VolumeUse, file_system};
use crate::usage::machine;
use crate::usage::measure::{CgroupUsage, PodUsage, UsageSample, UsageSource};
use crate::usage::mounted::MountStatsCache;
use crate::usage::network::{self, InterfaceStats};
use crate::volumes;

/// The interface whose traffic is repeated at the top of a network.
const MAIN_INTERFACE: &str = "eth0";

/// What the container runtime says about disks.
#[derive(Debug, Default)]
pub struct ImageFsStats {
    /// The directory with the images.
    pub directory: String,
    /// Size of all images.
    pub size: DiskUsage,
    /// What each container has written, by id.
    pub written: BTreeMap<String, DiskUsage>,
}

/// Sources of the parts that only the complete summary has.
pub struct SummaryDetails<'a> {
    pub images: ImageFsStats,
    pub sizes: &'a DiskUsageCache,
}

/// Returns the summary. Without `details`, it has CPU and memory only.
pub fn summary(
    source: &UsageSource<'_>,
    options: &AgentOptions,
    memory: u64,
    details: Option<&SummaryDetails<'_>>,
) -> Value {
    let snapshot = source.read(Timestamp::now());
    let mut node = stats(&snapshot.machine, snapshot.at, Some(memory));
    node["nodeName"] = json!(options.node_name);
    node["startTime"] = json!(machine::boot_time().map(Time));
    let mut all = stats(&snapshot.all, snapshot.at, None);
    all["name"] = json!("pods");
    all["startTime"] = json!(machine::boot_time().map(Time));
    node["systemContainers"] = json!([all]);
    let disks = details.map(|details| DiskStats::new(options, details, snapshot.at));

    if let Some(disks) = &disks {
        node["network"] = network(&network::of_node(), snapshot.at);
        node["fs"] = disks.whole(disks.node);
        let images = disks.part(disks.images, Some(disks.details.images.size));
        node["runtime"] = json!({ "imageFs": images, "containerFs": images });
        let (max, current) = machine::tasks();
        node["rlimit"] = json!({ "time": Time(snapshot.at), "maxpid": max, "curproc": current });
    }

    let pods: Vec<Value> = snapshot
        .pods
        .iter()
        .map(|usage| pod(usage, &snapshot, source.cgroups, disks.as_ref()))
        .collect();

    let mut summary = json!({ "node": node, "pods": pods });
    remove_nulls(&mut summary);
    summary
}

fn pod(
    usage: &PodUsage<'_>,
    snapshot: &UsageSample<'_>,
    cgroups: &Cgroups,
    disks: Option<&DiskStats<'_>>,
) -> Value {
    let mut pod = stats(&usage.total, snapshot.at, None);
    let sandbox = usage.observed.sandboxes.iter().find(|sandbox| sandbox.ready);

    pod["podRef"] = json!({
        "name": spec::name(usage.pod),
        "namespace": spec::namespace(usage.pod),
        "uid": spec::uid(usage.pod),
    });

    pod["startTime"] = json!(sandbox.map(|sandbox| Time(sandbox.created)));

    let containers = usage.containers.iter().map(|(container, measured)| {
        let mut stats = stats(measured, snapshot.at, None);
        stats["name"] = json!(container.name);
        stats["startTime"] = json!(Time(container.started.unwrap_or(container.created)));

        if let Some(disks) = disks {
            let written = disks.details.images.written.get(&container.id).copied();
            stats["rootfs"] = disks.part(disks.images, written);
            stats["logs"] = disks.part(disks.node, disks.logs(&container.log_path));
        }

        stats
    });

    pod["containers"] = containers.collect();
    let Some(disks) = disks else { return pod };

    if sandbox.is_some() && !spec::host_network(usage.pod) {
        let traffic = network::of_pod(cgroups, usage.pod, usage.observed);
        pod["network"] = network(&traffic, snapshot.at);
    }

    disks.add_to_pod(usage, &mut pod);
    let path = usage.total.path.as_ref();

    let tasks = path
        .and_then(|path| cgroups.directory("pids", path))
        .and_then(|directory| std::fs::read_to_string(directory.join("pids.current")).ok());

    let tasks = tasks.and_then(|text| text.trim().parse::<u64>().ok());
    pod["process_stats"] = json!({ "process_count": tasks });
    pod
}

/// CPU, memory, swap and pressure. `capacity` is the memory of the machine, which has no limit.
fn stats(usage: &CgroupUsage, at: Timestamp, capacity: Option<u64>) -> Value {
    let time = Time(at);
    let [cpu_pressure, memory_pressure, io_pressure] = usage.pressure.map(|found| found.map(pressure));

    let cpu = usage.cpu.map(|cpu| {
        json!({
            "time": time,
            "usageNanoCores": usage.nano_cores,
            "usageCoreNanoSeconds": cpu.total,
            "psi": cpu_pressure,
        })
    });

    let memory = usage.memory.map(|memory| {
        let limit = memory.limit.or(capacity);

        json!({
            "time": time,
            "availableBytes": limit.map(|limit| limit.saturating_sub(memory.working_set)),
            "usageBytes": memory.used,
            "workingSetBytes": memory.working_set,
            "rssBytes": memory.rss,
            "pageFaults": memory.faults,
            "majorPageFaults": memory.major_faults,
            "psi": memory_pressure,
        })
    });

    let swap = usage.memory.map(|MemoryStats { swap, swap_limit, .. }| {
        let available = swap_limit.map(|limit| limit.saturating_sub(swap));
        json!({ "time": time, "swapUsageBytes": swap, "swapAvailableBytes": available })
    });

    let io = io_pressure.map(|pressure| json!({ "time": time, "psi": pressure }));
    json!({ "cpu": cpu, "memory": memory, "swap": swap, "io": io })
}

fn pressure(found: PsiStats) -> Value {
    let [full, some] = [found.full, found.some].map(|stall| {
        let [avg10, avg60, avg300] = stall.averages;
        json!({ "total": stall.total, "avg10": avg10, "avg60": avg60, "avg300": avg300 })
    });

    json!({ "full": full, "some": some })
}

fn network(traffic: &[InterfaceStats], at: Timestamp) -> Value {
    let interface = |traffic: &InterfaceStats| {
        json!({
            "name": traffic.interface,
            "rxBytes": traffic.column(0),
            "rxErrors": traffic.column(2),
            "txBytes": traffic.column(8),
            "txErrors": traffic.column(10),
        })
    };

    let main = traffic.iter().find(|traffic| traffic.interface == MAIN_INTERFACE);
    let mut network = main.map_or_else(|| json!({ "name": "" }), interface);
    network["time"] = json!(Time(at));
    network["interfaces"] = traffic.iter().map(interface).collect();
    network
}

/// File systems, and what is in them.
struct DiskStats<'a> {
    options: &'a AgentOptions,
    details: &'a SummaryDetails<'a>,
    at: Timestamp,
    /// With volumes and logs.
    node: Option<FsStats>,
    /// With images and what containers write.
    images: Option<FsStats>,
}

impl<'a> DiskStats<'a> {
    fn new(options: &'a AgentOptions, details: &'a SummaryDetails<'a>, at: Timestamp) -> Self {
        let images = Some(&details.images.directory).filter(|path| !path.is_empty());

        DiskStats {
            options,
            details,
            at,
            node: file_system(&options.pods_dir),
            images: images.and_then(|path| file_system(Path::new(path))),
        }
    }

    fn whole(&self, system: Option<FsStats>) -> Value {
        let size = system.map(|system| DiskUsage {
            bytes: system.used,
            inodes: system.inodes.saturating_sub(system.inodes_free),
        });

        self.part(system, size)
    }

    /// What something occupies in a file system.
    fn part(&self, system: Option<FsStats>, size: Option<DiskUsage>) -> Value {
        let Some(system) = system else { return Value::Null };

        json!({
            "time": Time(self.at),
            "availableBytes": system.available,
            "capacityBytes": system.capacity,
            "usedBytes": size.map(|size| size.bytes),
            "inodesFree": system.inodes_free,
            "inodes": system.inodes,
            "inodesUsed": size.map(|size| size.inodes),
        })
    }

    /// The size of a container's logs, of earlier containers as well.
    fn logs(&self, path: &str) -> Option<DiskUsage> {
        self.details.sizes.of(
            Path::new(path).parent().filter(|path| path.is_absolute())?,
            Instant::now(),
        )
    }

    /// Adds the volumes of a pod, and what the pod occupies altogether.
    fn add_to_pod(&self, usage: &PodUsage<'_>, pod: &mut Value) {
        let pod_dir = self.options.pod_dir(spec::uid(usage.pod));
        let mut total = DiskUsage::default();

        let mut add = |size: DiskUsage| {
            total.bytes += size.bytes;
            total.inodes += size.inodes;
        };

        let mut volumes = Vec::new();

        // The files of a hostPath belong to the node, and those of an image to the runtime.
        let is_own = |volume: &&Volume| volume.host_path.is_none() && volume.image.is_none();

        for volume in spec::spec(usage.pod).volumes.iter().flatten().filter(is_own) {
            let Some(path) = volumes::path(&pod_dir, volume) else {
                continue;
            };

            let reported = known_figures(
                (self.details.sizes, self.options.metrics.mounted()),
                &pod_dir,
                volume,
                &path,
            );

            let is_counted = reported.is_none() && !volumes::is_external(&pod_dir, volume);

            let size = is_counted
                .then(|| self.details.sizes.of(&path, Instant::now()))
                .flatten();

            let mut stats = if is_counted {
                self.part(file_system(&path), size)
            } else {
                self.whole(reported)
            };

            if volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some() {
                let name = volumes::claim_name(usage.pod, volume);
                stats["pvcRef"] = json!({ "name": name, "namespace": spec::namespace(usage.pod) });
            }

            stats["name"] = json!(volume.name);
            volumes.push(stats);

            let in_memory = volume
                .empty_dir
                .as_ref()
                .is_some_and(|source| source.medium.as_deref() == Some("Memory"));

            if volume.empty_dir.is_some() && !in_memory {
                size.into_iter().for_each(&mut add);
            }
        }

        for (container, _) in &usage.containers {
            self.details
                .images
                .written
                .get(&container.id)
                .copied()
                .into_iter()
                .for_each(&mut add);

            self.logs(&container.log_path).into_iter().for_each(&mut add);
        }

        for written in ["etc-hosts", "containers"] {
            self.details
                .sizes
                .of(&pod_dir.join(written), Instant::now())
                .into_iter()
                .for_each(&mut add);
        }

        if !volumes.is_empty() {
            pod["volume"] = volumes.into();
        }

        pod["ephemeral-storage"] = self.part(self.node, Some(total));
    }
}

/// The figures of a volume that need no walk through its files: those of its driver, of its file system, of its image, or
/// of the last measurement of a built-in directory, whose capacity is the size of its claim.
pub fn known_figures(
    (sizes, mounted): (&DiskUsageCache, &MountStatsCache),
    pod_dir: &Path,
    volume: &Volume,
    path: &Path,
) -> Option<FsStats> {
    let Some(place) = volumes::place(pod_dir, &volume.name) else {
        let now = Instant::now();

        let asked = || {
            volumes::is_external(pod_dir, volume)
                .then(|| mounted.of(path, now))
                .flatten()
        };

        return sizes.reported(path, now).or_else(asked);
    };

    if volumes::datasets::has_image(&place) {
        return file_system(&Path::new(ROOT).join(place.files()));
    }

    let VolumeUse { used, size } = *sizes.volumes()?.get(&place)?;
    let disk = file_system(path)?;

    Some(FsStats {
        capacity: size?,
        available: size?.saturating_sub(used.bytes).min(disk.available),
        used: used.bytes,
        inodes: disk.inodes_free + used.inodes,
        inodes_free: disk.inodes_free,
    })
}

/// Removes unknown values, which upstream leaves out.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, value| !value.is_null());
            map.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroups::CgroupDriver;
    use crate::usage::fixture::{CgroupFixture, pod};
    use crate::usage::rates::CpuRates;

    #[test]
    fn the_summary_has_upstreams_fields() {
        let fixture = CgroupFixture::new(CgroupDriver::Cgroupfs);
        let folder = tempfile::tempdir().expect("a temporary directory");
        fixture.add("/", 9_000_000, 3000);
        fixture.add("/kubepods/besteffort/podu", 2_000_000, 1100);
        fixture.add("/kubepods/besteffort/podu/id-a", 1_500_000, 1000);
        let pods = [pod()];
        let rates = CpuRates::default();

        let source = UsageSource {
            cgroups: &fixture.cgroups,
            pods: &pods,
            rates: &rates,
        };

        let mut options = AgentOptions::new("node-a", std::net::IpAddr::from([10, 0, 0, 1]));
        options.pods_dir = folder.path().to_owned();

        let images = ImageFsStats {
            directory: folder.path().to_string_lossy().into_owned(),
            size: DiskUsage { bytes: 7, inodes: 2 },
            written: [("id-a".to_owned(), DiskUsage { bytes: 5, inodes: 1 })].into(),
        };

        let sizes = DiskUsageCache::default();

        let whole = summary(
            &source,
            &options,
            10_000,
            Some(&SummaryDetails {
                images,
                sizes: &sizes,
            }),
        );

        assert_eq!(whole["node"]["nodeName"], "node-a");
        assert_eq!(whole["node"]["cpu"]["usageCoreNanoSeconds"], 9_000_000_000_u64);
        assert_eq!(whole["node"]["memory"]["workingSetBytes"], 2900);
        assert_eq!(whole["node"]["runtime"]["imageFs"]["usedBytes"], 7);
        assert!(whole["node"]["fs"]["capacityBytes"].as_u64() > Some(0));
        let pod = &whole["pods"][0];

        assert_eq!(
            pod["podRef"],
            json!({"name": "web", "namespace": "shop", "uid": "u"})
        );

        assert_eq!(pod["cpu"]["usageCoreNanoSeconds"], 2_000_000_000_u64);
        assert_eq!(pod["ephemeral-storage"]["usedBytes"], 5);
        let containers = pod["containers"].as_array().expect("a list");
        assert_eq!(containers.len(), 1, "b has ended");
        assert_eq!(containers[0]["name"], "a");
        assert_eq!(containers[0]["startTime"], "2026-07-01T10:00:00Z");
        let memory = &containers[0]["memory"];

        assert_eq!(
            (&memory["workingSetBytes"], &memory["availableBytes"]),
            (&json!(900), &json!(3196))
        );

        assert_eq!(containers[0]["rootfs"]["usedBytes"], 5);
        assert_eq!(containers[0]["cpu"]["psi"]["some"]["avg10"], 1.5);

        let short = summary(&source, &options, 10_000, None);
        assert!(short["node"]["fs"].is_null() && short["pods"][0]["containers"][0]["rootfs"].is_null());

        assert_eq!(
            short["pods"][0]["containers"][0]["cpu"],
            json!({
                "time": short["node"]["cpu"]["time"], "usageCoreNanoSeconds": 1_500_000_000_u64,
                "psi": containers[0]["cpu"]["psi"],
            })
        );
    }

    #[test]
    fn a_pod_has_the_volumes_that_belong_to_it() {
        let fixture = CgroupFixture::new(CgroupDriver::Cgroupfs);
        let folder = tempfile::tempdir().expect("a directory");
        let (pod, observed) = pod();
        let mut pod = pod.as_ref().clone();

        let volumes = json!([
            {"name": "own", "emptyDir": {}},
            {"name": "disk", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "image", "image": {"reference": "box:1"}},
            {"name": "host", "hostPath": {"path": folder.path()}},
        ]);

        let volumes: Vec<Volume> = json_tree::from_value(volumes).expect("volumes");
        let mut options = AgentOptions::new("node-a", std::net::IpAddr::from([10, 0, 0, 1]));
        options.pods_dir = folder.path().to_owned();

        for volume in &volumes {
            let path = volumes::path(&options.pod_dir("u"), volume).expect("a path");
            std::fs::create_dir_all(path).expect("created");
        }

        let disk = volumes::path(&options.pod_dir("u"), &volumes[1]).expect("a path");
        pod.spec.as_mut().expect("a specification").volumes = Some(volumes);
        let pods = [(pod.into(), observed)];
        let rates = CpuRates::default();
        let sizes = DiskUsageCache::default();

        sizes.report(
            &disk,
            FsStats {
                capacity: 9,
                used: 4,
                ..FsStats::default()
            },
            Instant::now(),
        );

        let source = UsageSource {
            cgroups: &fixture.cgroups,
            pods: &pods,
            rates: &rates,
        };

        let images = ImageFsStats {
            directory: String::new(),
            size: DiskUsage::default(),
            written: BTreeMap::new(),
        };

        let whole = summary(
            &source,
            &options,
            1,
            Some(&SummaryDetails {
                images,
                sizes: &sizes,
            }),
        );

        let volumes = whole["pods"][0]["volume"].as_array().expect("a list");
        let names: Vec<_> = volumes.iter().map(|volume| &volume["name"]).collect();
        assert_eq!(names, ["own", "disk"]);
        assert_eq!([&volumes[1]["capacityBytes"], &volumes[1]["usedBytes"]], [9, 4]);
        assert_eq!(volumes[1]["pvcRef"], json!({"name": "data", "namespace": "shop"}));
    }
}
