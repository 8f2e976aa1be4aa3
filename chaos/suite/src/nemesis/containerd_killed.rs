//! `kill -9` of an agent's containerd. The host starts it again, as systemd would.

use std::os::unix::net::UnixStream;

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::Pid;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;
use crate::testbed::shell::wait;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some((kontiki, host)) = injection.bed.kontiki().zip(injection.agent()) else {
        return Ok(InjectionOutcome::Skipped);
    };

    let listener = || {
        let connection = UnixStream::connect(kontiki.file(host, "containerd.sock")).ok()?;

        getsockopt(&connection, PeerCredentials)
            .ok()
            .map(|peer| peer.pid())
            .filter(|id| *id > 0)
    };

    let Some(killed) = listener() else {
        return Ok(InjectionOutcome::Skipped);
    };

    kill(Pid::from_raw(killed), Signal::SIGKILL)?;

    wait("containerd runs again", || {
        listener().is_some_and(|id| id != killed)
    })
    .map(|()| InjectionOutcome::Installed)
}
