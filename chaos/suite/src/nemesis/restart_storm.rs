//! Servers are killed and started again and again, without time to rest.

use std::time::Instant;

use anyhow::Result;

use super::injection::Injection;
use crate::history::Effect;

pub fn inject(injection: &mut Injection<'_>) -> Result<Effect> {
    let (began, mut rounds) = (Instant::now(), 0);
    while rounds < 3 || began.elapsed() < injection.lasts {
        let victims = injection.victims();
        victims.iter().try_for_each(|host| injection.bed.kill(host))?;
        injection.bed.start(&victims)?;
        rounds += 1;
    }
    Ok(Effect::Installed)
}
