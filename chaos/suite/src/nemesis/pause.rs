//! Servers hang, and then continue with what they believed before.

use anyhow::Result;
use nix::sys::signal::Signal;

use super::injection::Injection;
use crate::history::Effect;

pub fn inject(injection: &mut Injection<'_>) -> Result<Effect> {
    let victims = injection.stopped();
    victims.iter().for_each(|host| injection.bed.signal(host, Signal::SIGSTOP));
    let effect = injection.hold();
    victims.iter().for_each(|host| injection.bed.signal(host, Signal::SIGCONT));
    Ok(effect)
}
