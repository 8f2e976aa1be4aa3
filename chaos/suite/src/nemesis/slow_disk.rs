//! Every sync of a server takes up to half a second.

use anyhow::Result;

use super::strike::Strike;
use crate::history::Effect;
use crate::testbed::local::SYNC;

pub fn strike(strike: &mut Strike<'_>) -> Result<Effect> {
    let Some(kontiki) = strike.bed.kontiki() else { return Ok(Effect::Skipped) };
    let (host, millis) = (strike.server(), 20 + strike.random.below(480));
    strike.notes.push(format!("{millis} ms"));
    kontiki.set(host, SYNC, &format!("slow {}", millis * 1_000))?;
    let effect = strike.hold();
    kontiki.set(host, SYNC, "").map(|()| effect)
}
