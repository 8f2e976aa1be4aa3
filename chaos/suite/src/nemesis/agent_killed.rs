//! `kill -9` of an agent. Its containers keep running.

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(host) = injection.agent() else {
        return Ok(InjectionOutcome::Skipped);
    };

    injection.bed.kill(host)?;
    let effect = injection.hold();
    injection.bed.start(&[host]).map(|()| effect)
}
