//! Servers hang, and then continue with what they believed before.

use anyhow::Result;
use nix::sys::signal::Signal;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let victims = injection.stopped();

    victims
        .iter()
        .for_each(|host| injection.bed.signal(host, Signal::SIGSTOP));

    let effect = injection.hold();

    victims
        .iter()
        .for_each(|host| injection.bed.signal(host, Signal::SIGCONT));

    Ok(effect)
}
