//! Servers hang, and then continue with what they believed before.

use anyhow::Result;
use nix::sys::signal::Signal;

use super::strike::Strike;
use crate::history::Effect;

pub fn strike(strike: &mut Strike<'_>) -> Result<Effect> {
    let victims = strike.victims();
    victims.iter().for_each(|host| strike.bed.signal(host, Signal::SIGSTOP));
    let effect = strike.hold();
    victims.iter().for_each(|host| strike.bed.signal(host, Signal::SIGCONT));
    Ok(effect)
}
