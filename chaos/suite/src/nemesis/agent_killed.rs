//! `kill -9` of an agent. Its containers keep running.

use anyhow::Result;

use super::injection::Injection;
use crate::history::Effect;

pub fn inject(injection: &mut Injection<'_>) -> Result<Effect> {
    let Some(host) = injection.agent() else { return Ok(Effect::Skipped) };
    injection.bed.kill(host)?;
    let effect = injection.hold();
    injection.bed.start(&[host]).map(|()| effect)
}
