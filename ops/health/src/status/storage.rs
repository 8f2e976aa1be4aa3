//! Checks whether this server can keep its data: the disk, the files of the store, the history and the memory.

use std::io;
use std::path::Path;
use std::time::Duration;

use json_tree::Value;
use raft_store::Store;
use values::command_line;

use super::advice::{ServerSelector, arguments, subject};
use super::cached::{CachedValue, on_thread};
use super::catalog::FindingName;
use super::disks::{self, DiskGauge, ServerDisk};
use super::error::FactError;
use super::finding::HealthFinding;

/// A sync of the log this recent replaces a probe, unless it was slow.
const SYNC_AGE_MAX: Duration = Duration::from_secs(5);
/// A sync that has not ended after this time hangs.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(5);
const PROBE_WAIT_MAX: Duration = Duration::from_millis(2500);
/// On a smaller disk, the log and its reserve often leave the history no room.
const HISTORY_DISK_BYTES_MIN: u64 = 512 << 20;
const MEMORY_PERCENT_MAX: u64 = 90;
/// With less room below the memory limit, most objects cannot be created.
const ROOM_BYTES_MIN: u64 = 16 << 10;
/// Number of unreadable objects that get a finding of their own.
const OBJECTS_MAX: usize = 50;

/// The checks of the data directory. Clones share their results.
#[derive(Clone, Default)]
pub(super) struct DataDirChecks {
    pub(super) gauge: DiskGauge,
    synced: CachedValue<Result<Option<Duration>, FactError>>,
}

impl DataDirChecks {
    pub(super) async fn check(
        &self,
        server: &ServerSelector,
        store: &Store,
        dir: &Path,
    ) -> (Option<ServerDisk>, Vec<HealthFinding>) {
        let (disk, synced) = tokio::join!(
            self.gauge.measure(disks::DATA, dir),
            self.sync_finding(server, store, dir)
        );

        let mut found: Vec<_> = synced.into_iter().collect();

        let disk = disk
            .map_err(|why| found.push(server.unchecked("the disk", why)))
            .ok();

        let advice = disk
            .as_ref()
            .map_or_else(|| server.log(), |disk| disk.advice(server));

        match store.full_disk() {
            Some(shortage) => {
                found.push(server.finding(
                    FindingName::DiskFull,
                    format!("the disk of {server} is full: {shortage}"),
                    &advice,
                ));
            }
            None => {
                found.extend(disk.iter().flat_map(|disk| {
                    disk.findings(server, [FindingName::DiskSpaceLow, FindingName::DiskFillingUp])
                }));
            }
        }

        // A server that is led by another one passes the writes on.
        let decides = store.term().is_some() || store.members().len() <= 1;

        let refusal = match (store.refuses_growth(), store.raft_metrics().recent_disk().failure) {
            (Some(shortage), _) => Some((shortage.to_string(), advice.clone())),
            (None, Some(_)) => Some(("its disk has failed".to_owned(), failed_disk_advice(server))),
            (None, None) => None,
        };

        found.extend(refusal.filter(|_| decides).map(|(why, fix)| {
            HealthFinding::new(
                FindingName::WritesRefused,
                "",
                format!("{server} refuses the writes of the cluster: {why}"),
                fix,
            )
        }));

        if store.history().is_failing() {
            let what = format!("{server} cannot write the history, and keeps new changes only in memory");

            found.push(
                match disk
                    .as_ref()
                    .is_some_and(|disk| disk.total_bytes < HISTORY_DISK_BYTES_MIN)
                {
                    true => server.finding(
                        FindingName::DiskTooSmallForHistory,
                        what,
                        "enlarge its disk to 2 GiB or more",
                    ),
                    false => {
                        let fix = format!(
                            "it needs 32 MiB of free space; for other causes, {}",
                            server.log()
                        );

                        server.finding(FindingName::HistoryNotWritten, what, fix)
                    }
                },
            );
        }

        (disk, found)
    }

    /// An idle cluster may not have written anything since its disk became slow or was repaired, so the disk is probed.
    async fn sync_finding(
        &self,
        server: &ServerSelector,
        store: &Store,
        dir: &Path,
    ) -> Option<HealthFinding> {
        let failing = |error: &str| {
            server.finding(
                FindingName::DiskFailing,
                format!("{server} cannot write to its disk: {error}"),
                failed_disk_advice(server),
            )
        };

        let slow = |how: String| {
            let fix = format!(
                "stop other load on that disk, or move the data to a faster one; test it {}",
                server.run("sudo kontiki check")
            );

            server.finding(
                FindingName::DiskSlow,
                format!("the disk of {server} is slow: {how}"),
                fix,
            )
        };

        let mut recent_disk = store.raft_metrics().recent_disk();

        // The finding about the full disk names this, and has the right advice.
        let no_space = io::Error::from(nix::errno::Errno::ENOSPC).to_string();

        recent_disk
            .failure
            .take_if(|failure| failure.contains(&no_space) && store.full_disk().is_some());

        if let Some(pending) = recent_disk.pending.filter(|pending| *pending >= SYNC_WAIT_MAX) {
            return Some(slow(format!("a sync has not ended for {} s", pending.as_secs())));
        }

        let is_fast = |(age, took): &(Duration, Duration)| *age < SYNC_AGE_MAX && !disks::is_slow(*took);

        if recent_disk.failure.is_none() && recent_disk.syncs.last().is_some_and(is_fast) {
            return None;
        }

        let probe = || {
            let dir = dir.to_owned();

            on_thread(move || match disks::slow_sync(&dir) {
                // The findings about the space name this.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(None),
                result => result.map_err(FactError::from),
            })
        };

        match tokio::time::timeout(PROBE_WAIT_MAX, self.synced.get(SYNC_AGE_MAX, probe)).await {
            // The error of the probe says more than that of the engine.
            Ok(Some(Err(error))) => Some(failing(&error.to_string())),
            _ if recent_disk.failure.is_some() => recent_disk.failure.as_deref().map(failing),
            Ok(Some(Ok(took))) => {
                took.map(|took| slow(format!("each sync takes {} ms or more", took.as_millis())))
            }
            Ok(None) => Some(server.unchecked("the disk", "the probe was interrupted")),
            Err(_) => Some(slow(format!("three syncs take more than {PROBE_WAIT_MAX:?}"))),
        }
    }
}

fn failed_disk_advice(server: &ServerSelector) -> String {
    format!(
        "repair or remount the disk, and the server continues; see the errors {}",
        server.run("sudo dmesg | tail")
    )
}

/// The findings in the report of `/kontiki/v1/store`.
pub(super) fn of_store(server: &ServerSelector, store: &Value) -> Vec<HealthFinding> {
    let mut found = Vec::new();

    if store["isSound"] == false {
        let what = format!("the state of {server} differs from that of the majority, and is being replaced");

        let fix = format!(
            "wait; if it lasts or happens again, test the memory of its host, and {}",
            server.log()
        );

        found.push(server.finding(FindingName::ServerDiverged, what, fix));
    }

    let [bytes, limit] = ["bytes", "limitBytes"].map(|field| store[field].as_u64().unwrap_or(0));

    if let Some(percent) = (bytes * 100)
        .checked_div(limit)
        .filter(|percent| *percent >= MEMORY_PERCENT_MAX)
    {
        let fix = "raise the setting memory-limit, or delete objects: kontiki top objects";
        let what = format!("the objects take {percent} % of the memory limit");
        found.push(HealthFinding::new(FindingName::MemoryLimitNear, "", what, fix));

        if bytes + ROOM_BYTES_MIN > limit {
            let what = "the cluster refuses new and larger objects: the memory limit is reached";
            found.push(HealthFinding::new(FindingName::WritesRefused, "", what, fix));
        }
    }

    let [used, allowed] =
        ["processBytes", "hostBytes"].map(|field| store["memory"][field].as_u64().unwrap_or(0));

    if let Some(percent) = (used * 100)
        .checked_div(allowed)
        .filter(|_| store["memory"]["isShort"] == true)
    {
        let what = format!("{server} takes {percent} % of the memory that its host allows");

        found.push(server.finding(
            FindingName::HostMemoryShort,
            what,
            "add memory, or delete objects: kontiki top objects",
        ));
    }

    // Only a stored limit is this high, such as the one that 0.5.0 has chosen for the first host of the cluster.
    if allowed > 0 && limit > allowed / 2 {
        let what = format!(
            "the memory limit of {} MiB does not protect {server}, which has {} MiB",
            limit >> 20,
            allowed >> 20
        );

        let fix = "let the limit follow the smallest server: kontiki config unset memory-limit";
        found.push(server.finding(FindingName::MemoryLimitTooHigh, what, fix));
    }

    found
}

/// One finding for each of the first objects in the report of `/kontiki/v1/unreadable`, and one for the others.
pub(super) fn of_unreadable(report: &Value) -> Vec<HealthFinding> {
    let items = report["items"].as_array().map_or(&[][..], Vec::as_slice);

    let named = items.iter().take(OBJECTS_MAX).map(|item| {
        let [resource, namespace, name, reason] =
            ["resource", "namespace", "name", "reason"].map(|field| item[field].as_str().unwrap_or_default());

        let place = if namespace.is_empty() {
            String::new()
        } else {
            format!(" in {namespace}")
        };

        let what = format!("{resource}/{name}{place} cannot be read whole: {reason}");

        let command = command_line!("kubectl delete {}", arguments(resource, namespace, name));
        let fix = format!("see \"Unreadable objects\" in docs/reference/limits.md; to give it up: {command}");

        HealthFinding::new(
            FindingName::ObjectUnreadable,
            subject(resource, namespace, name),
            what,
            fix,
        )
    });

    let others = report["count"]
        .as_u64()
        .unwrap_or(0)
        .saturating_sub(items.len().min(OBJECTS_MAX) as u64);

    let others = (others > 0).then(|| {
        HealthFinding::new(
            FindingName::ObjectUnreadable,
            "",
            format!("{others} more objects cannot be read"),
            "deal with the others first",
        )
    });

    named.chain(others).collect()
}

/// The finding about a missing or damaged file of the store. It blocks.
pub(super) fn damaged_file(server: &ServerSelector, store: &Store, dir: &Path) -> Option<HealthFinding> {
    let damage = raft_store::inspect_running(dir, store.progress().snapshot_bytes > 0).err()?;

    let what = format!(
        "{server} would not start again: {} is missing or damaged: {}",
        damage.path.display(),
        damage.why
    );

    let fix = match store.servers().len() {
        0 | 1 if !store.is_witness() => {
            "do not stop it; save its state, and restore the cluster from that: kontiki backup create DIR"
                .to_owned()
        }
        _ => format!(
            "let it join again without its data, after: {}",
            command_line!("kontiki member remove {}", server.0)
        ),
    };

    Some(server.finding(FindingName::DataFileDamaged, what, fix))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn the_report_of_the_store_names_memory_and_state() {
        let memory =
            |is_short: bool| json!({"memory": {"processBytes": 8, "hostBytes": 10, "isShort": is_short}});

        let used = |kib: u64| json!({"bytes": kib << 10, "limitBytes": 1 << 20});
        let host = |kib: u64| json!({"limitBytes": 1 << 20, "memory": {"hostBytes": kib << 10}});

        for (store, names) in [
            (memory(true), "HostMemoryShort"),
            (memory(false), ""),
            (host(2048), ""),
            (host(2047), "MemoryLimitTooHigh"),
            (used(900), ""),
            (used(950), "MemoryLimitNear"),
            (used(1020), "MemoryLimitNear WritesRefused"),
            (json!({"isSound": false}), "ServerDiverged"),
        ] {
            let found: Vec<String> = of_store(&ServerSelector::named("a".into()), &store)
                .into_iter()
                .map(|one| one.name)
                .collect();

            assert_eq!(found.join(" "), names, "{store}");
        }
    }
}
