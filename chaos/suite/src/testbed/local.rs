//! A cluster of `kontiki local` in which each server has a disk and a clock of its own.
//!
//! The disk is ext4 on a loop device, mounted on the data directory in the server's mount namespace. Two preloaded libraries
//! read from files how slow a sync is and how wrong the clock.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use nix::unistd::Pid;
use serde_json::Value;
use tests::cluster::{faketime, kontiki};
use tests::disk::{LoopDisk, build_sick_library};
use tests::local::LocalCluster;

use super::host::{ProductProcesses, TestbedHost};
use super::shell::{run, wait};
use crate::cluster::DESTINATION;

const DISK_BYTES: u64 = 1 << 30;
/// Each move and each restore leaves copies that a node keeps for a minute. The file is sparse.
const VOLUME_DISK_BYTES: u64 = 4 << 30;
const MKFS: &str = "mkfs.ext4 -q -m 0 -E lazy_itable_init=0";
/// The directory with the volumes of a host.
pub const VOLUMES: &str = "/var/lib/kontiki/volumes";
/// The files of a host that the libraries read.
pub const CLOCK: &str = "clock";
pub const SYNC: &str = "sync";
/// The file with the address that a server gets at its next start.
pub const ADDRESS: &str = "address";

/// A library that keeps the other two out of the programs that a server starts, such as `mount`. libfaketime names its shared
/// memory after the process id, which is not unique among the hosts, and ends a program whose name is taken.
const UNINHERITED: &str = r#"#include <stdlib.h>
#include <string.h>
__attribute__((constructor)) static void forget(int count, char **words) {
    if (count > 2 && !strcmp(words[1], "local") && !strcmp(words[2], "host")) unsetenv("LD_PRELOAD");
}
"#;

pub struct KontikiProcesses {
    local: LocalCluster,
    preloaded: String,
}

impl KontikiProcesses {
    /// The reason why this machine cannot run the cluster, if there is one.
    pub fn unfit() -> Option<String> {
        LocalCluster::unfit()
            .or_else(LoopDisk::unfit)
            .or_else(|| faketime().is_none().then(|| "libfaketime is missing".to_owned()))
    }

    pub fn create(servers: u8, has_witness: bool, agents: u8) -> Result<Self> {
        if let Some(reason) = Self::unfit() {
            bail!(
                "cannot run a cluster: {reason}; as root, `sh .ci/deps node disks network` installs what is needed"
            );
        }

        let create = if has_witness {
            LocalCluster::create_with_witness
        } else {
            LocalCluster::create_hosts
        };

        let local = create("chaos", servers, agents)?;

        let clock = faketime()
            .context("checked above")?
            .with_file_name("libfaketimeMT.so.1");

        let [source, uninherited] = ["uninherited.c", "uninherited.so"].map(|name| local.folder().join(name));
        std::fs::write(&source, UNINHERITED)?;

        run(Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(&uninherited)
            .arg(source))?;

        let libraries = [build_sick_library(&local.folder())?, clock, uninherited];
        let preloaded = libraries.map(|library| library.display().to_string()).join(" ");
        Ok(Self { local, preloaded })
    }

    pub fn name(&self) -> &str {
        &self.local.name
    }

    pub fn switch(&self) -> String {
        self.local.outside()
    }

    /// A file that all hosts see.
    pub fn shared(&self, name: &str) -> PathBuf {
        self.folder().join(name)
    }

    /// A file in the folder of a host.
    pub fn file(&self, host: &TestbedHost, name: &str) -> PathBuf {
        self.folder().join(&host.name).join(name)
    }

    /// Replaces [`CLOCK`], [`SYNC`] or [`ADDRESS`] atomically.
    pub fn set(&self, host: &TestbedHost, name: &str, text: &str) -> Result<()> {
        let new = self.file(host, &format!("{name}.new"));
        std::fs::write(&new, text)?;
        Ok(std::fs::rename(new, self.file(host, name))?)
    }

    /// Moves the data of a stopped server or witness to its own disk.
    pub fn equip(&self, host: &TestbedHost) -> Result<()> {
        self.set(host, CLOCK, "+0")?;
        std::fs::File::create(self.file(host, "disk"))?.set_len(DISK_BYTES)?;

        self.script(
            host,
            &format!("{MKFS} -d $data disk && mount -o loop disk $data && chmod 700 $data"),
        )
    }

    /// Mounts the image `volumes.disk` on the empty [`VOLUMES`] of a stopped host.
    pub fn equip_for_volumes(&self, host: &TestbedHost) -> Result<()> {
        std::fs::File::create(self.file(host, "volumes.disk"))?.set_len(VOLUME_DISK_BYTES)?;

        self.script(
            host,
            &format!("{MKFS} volumes.disk && mkdir -p {VOLUMES} && mount -o loop volumes.disk {VOLUMES}"),
        )
    }

    /// Mounts a file system on [`DESTINATION`]. The servers of a local cluster write backups to the paths of the machine.
    pub fn equip_destination(&self) -> Result<()> {
        std::fs::create_dir(self.shared(DESTINATION))?;
        std::fs::File::create(self.shared("destination.disk"))?.set_len(DISK_BYTES)?;

        self.script_on_machine(&format!(
            "{MKFS} destination.disk && mount -o loop destination.disk {DESTINATION}"
        ))
    }

    /// Runs a shell script in the folder of the cluster, outside its hosts.
    pub fn script_on_machine(&self, script: &str) -> Result<()> {
        run(Command::new("sh").args(["-c", script]).current_dir(self.folder())).map(drop)
    }

    /// Kills all processes of a host that has a disk for volumes. Its disks drop what was not synced, and its volumes are unmounted.
    pub fn cut_power(&self, host: &TestbedHost) -> Result<()> {
        self.local.on_host(&["kill", "--containers"], &host.name)?;

        // The /proc of the host has ended with its process 1. The next start replaces this one too.
        self.script_without_init(host, "mount -t proc proc /proc")?;
        let mut disks = vec![("volumes.disk", VOLUMES)];
        disks.extend(self.file(host, "disk").exists().then_some(("disk", "server")));
        let script = |script: String| self.script_without_init(host, &script);

        disks
            .iter()
            .try_for_each(|(_, directory)| script(format!("xfs_io -x -c shutdown {directory}")))?;

        let of_pods =
            "findmnt -rn -o TARGET,SOURCE | grep '^/var/lib/kubelet/pods/.* /dev/loop' | cut -d' ' -f1";

        script(format!("{of_pods} | sort -r | xargs -r -n1 umount"))?;

        for (image, directory) in disks {
            // The kernel releases the loop devices of the volumes in the background.
            wait("the disk is unmounted", || {
                script(format!("umount -R \"$(realpath -ms {directory})\"")).is_ok()
            })?;

            wait("the disk is released", || {
                script(format!("[ -z \"$(losetup -j {image})\" ]")).is_ok()
            })?;

            script(format!("mount -o loop {image} {directory}"))?;
        }

        Ok(())
    }

    /// Removes the copies of volumes from a host whose power is cut.
    pub fn remove_volumes(&self, host: &TestbedHost) -> Result<()> {
        self.script_without_init(host, &format!("mountpoint -q {VOLUMES} && rm -r {VOLUMES}/pvc-*"))
    }

    fn script_without_init(&self, host: &TestbedHost, script: &str) -> Result<()> {
        let mounts = format!("--mount={}", self.shared("ns").join(&host.name).display());
        self.script_in(&[&mounts], host, script)
    }

    /// Runs a shell script in the folder and the namespaces of a host. `$data` is the data directory on the image `disk`.
    pub fn script(&self, host: &TestbedHost, script: &str) -> Result<()> {
        let init = std::fs::read_to_string(self.file(host, "init.pid")).context("process 1 of the host")?;
        self.script_in(&["--mount", "--pid", "-t", &init], host, script)
    }

    fn script_in(&self, namespaces: &[&str], host: &TestbedHost, script: &str) -> Result<()> {
        let script = format!("cd \"$0\" && data={} && {script}", host.data());

        run(Command::new("nsenter")
            .args(namespaces)
            .args(["sh", "-c", &script])
            .arg(self.file(host, "")))
        .map(drop)
    }

    pub fn token_file(&self) -> PathBuf {
        self.folder().join("server-0/server/join-token")
    }

    /// Runs `kontiki member` on a server.
    pub fn member(&self, host: &TestbedHost, words: &[&str]) -> Result<String> {
        run(host
            .command(kontiki()?)
            .arg("member")
            .args(words)
            .arg("--token-file")
            .arg(self.token_file()))
    }

    /// The role of a host among the members, as a server knows it.
    pub fn role(&self, asked: &TestbedHost, of: &TestbedHost) -> Result<Option<String>> {
        let list: Value = serde_json::from_str(&self.member(asked, &["list", "-o", "json"])?)?;
        let mut members = list["members"].as_array().context("a list of members")?.iter();
        let member = members.find(|member| member["address"] == format!("{}:6444", of.address));

        Ok(member
            .and_then(|member| member["role"].as_str())
            .map(str::to_owned))
    }
}

impl Drop for KontikiProcesses {
    fn drop(&mut self) {
        // Not every run has this disk. The kernel releases it when the servers have exited.
        let _ = self.script_on_machine(&format!("umount --lazy {DESTINATION}"));
    }
}

impl ProductProcesses for KontikiProcesses {
    fn folder(&self) -> PathBuf {
        self.local.folder()
    }

    fn ids(&self, host: &TestbedHost) -> Vec<Pid> {
        let id = std::fs::read_to_string(self.file(host, "kontiki.pid"))
            .ok()
            .and_then(|id| id.trim().parse().ok());

        // The id of a killed process may have been given to another one.
        let is_ours = |id: &i32| {
            let command = std::fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
            command.contains(&format!("{}\0--host\0{}\0", self.name(), host.name))
        };

        id.filter(is_ours).map(Pid::from_raw).into_iter().collect()
    }

    fn restart(&self, host: &TestbedHost) -> Result<()> {
        let mut command = self.local.for_host(&["restart"], &host.name)?;

        if let Ok(address) = std::fs::read_to_string(self.file(host, ADDRESS)) {
            command.env("KONTIKI_LOCAL_SERVER_ADDRESS", address);
        }

        if self.file(host, CLOCK).exists() {
            command
                .env("LD_PRELOAD", &self.preloaded)
                .env("SICK_DISK", self.file(host, SYNC));

            command.env("FAKETIME_TIMESTAMP_FILE", self.file(host, CLOCK));

            let switches = [
                "FAKETIME_CACHE_DURATION",
                "FAKETIME_DONT_FAKE_MONOTONIC",
                "FAKETIME_DISABLE_SHM",
                "NO_FAKE_STAT",
            ];

            command.envs(switches.map(|name| (name, "1")));
        }

        run(&mut command).map(drop)
    }

    fn leads(&self, host: &TestbedHost) -> bool {
        self.role(host, host)
            .is_ok_and(|role| role.as_deref() == Some("leader"))
    }
}
