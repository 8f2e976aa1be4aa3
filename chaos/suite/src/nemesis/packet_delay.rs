//! The cable of a server delays every packet by up to 100 ms. Not every kernel has netem, so the cable is led through two
//! tap devices and VDE's wirefilter.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;
use crate::testbed::shell::{inside, ip};

const WIREFILTER: &str = "/usr/bin/wirefilter";

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    if !Path::new(WIREFILTER).exists() || !Path::new("/dev/net/tun").exists() {
        return Ok(InjectionOutcome::Skipped);
    }

    let host = injection.server();
    let millis = injection.strength(10..=100, 100);
    injection.notes.push(format!("{millis} ms"));
    let switch = &injection.bed.switch;
    let configure = |words: &str| ip(&format!("-n {switch} {words}"));
    configure("link add slow up type bridge")?;

    // A bridge takes the lowest address of its ports, unless it has been given one.
    configure("link set br0 address 02:00:00:00:00:01")?;

    for (tap, bridge) in [("near", "slow"), ("far", "br0")] {
        configure(&format!("tuntap add {tap} mode tap"))?;
        configure(&format!("link set {tap} master {bridge} up"))?;
    }

    let words = format!("vde_plug tap://near = {WIREFILTER} -d {millis} = vde_plug tap://far");
    let mut command = inside(switch, "dpipe");

    let mut cable = command
        .args(words.split(' '))
        .process_group(0)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;

    let held = configure(&format!("link set {} master slow", host.port())).map(|()| injection.hold());
    let has_worked = cable.try_wait()?.is_none();

    if has_worked {
        killpg(Pid::from_raw(cable.id() as i32), Signal::SIGKILL)?;
    }

    configure(&format!("link set {} master br0", host.port()))?;
    cable.wait()?;

    ["far", "near", "slow"]
        .iter()
        .try_for_each(|device| configure(&format!("link del {device}")))?;

    ensure!(has_worked, "dpipe {words} has exited");
    held
}
