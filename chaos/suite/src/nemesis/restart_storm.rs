//! Servers are killed and started again and again, without time to rest.

use std::time::Instant;

use anyhow::Result;

use super::injection::Injection;
use crate::history::Effect;
use crate::testbed::host::Host;

pub fn inject(injection: &mut Injection<'_>) -> Result<Effect> {
    let bed = injection.bed;
    let restart = |victims: &[&Host]| {
        victims.iter().try_for_each(|host| bed.kill(host))?;
        bed.start(victims)
    };
    if injection.judged.is_some() {
        let victims = injection.stopped();
        return injection.hold_until_named(|| restart(&victims)).map(|_| Effect::Installed);
    }
    let (began, mut rounds) = (Instant::now(), 0);
    while rounds < 3 || began.elapsed() < injection.lasts {
        restart(&injection.victims())?;
        rounds += 1;
    }
    Ok(Effect::Installed)
}
