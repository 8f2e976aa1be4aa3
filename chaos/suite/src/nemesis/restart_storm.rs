//! Servers are killed and started again and again, without time to rest.

use std::time::Instant;

use anyhow::Result;

use super::strike::Strike;
use crate::history::Effect;

pub fn strike(strike: &mut Strike<'_>) -> Result<Effect> {
    let (began, mut rounds) = (Instant::now(), 0);
    while rounds < 3 || began.elapsed() < strike.lasts {
        let victims = strike.victims();
        victims.iter().try_for_each(|host| strike.bed.kill(host))?;
        strike.bed.start(&victims)?;
        rounds += 1;
    }
    Ok(Effect::Installed)
}
