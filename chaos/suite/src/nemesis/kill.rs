//! `kill -9` of servers. Their containers keep running.

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let victims = injection.stopped();
    victims.iter().try_for_each(|host| injection.bed.kill(host))?;
    let effect = injection.hold();
    injection.bed.start(&victims).map(|()| effect)
}
