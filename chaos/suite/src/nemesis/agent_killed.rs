//! `kill -9` of an agent. Its containers keep running.

use anyhow::Result;

use super::strike::Strike;
use crate::history::Effect;

pub fn strike(strike: &mut Strike<'_>) -> Result<Effect> {
    let Some(host) = strike.agent() else { return Ok(Effect::Skipped) };
    strike.bed.kill(host)?;
    let effect = strike.hold();
    strike.bed.start(&[host]).map(|()| effect)
}
