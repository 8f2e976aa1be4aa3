//! Servers are killed and started again and again, without time to rest.

use std::time::Instant;

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;
use crate::testbed::host::TestbedHost;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let bed = injection.bed;

    let restart = |victims: &[&TestbedHost]| {
        victims.iter().try_for_each(|host| bed.kill(host))?;
        bed.start(victims)
    };

    if injection.judged.is_some() {
        let victims = injection.stopped();

        return injection
            .hold_until_named(|| restart(&victims))
            .map(|_| InjectionOutcome::Installed);
    }

    let began = Instant::now();
    let mut rounds = 0;

    while rounds < 3 || began.elapsed() < injection.lasts {
        restart(&injection.victims())?;
        rounds += 1;
    }

    Ok(InjectionOutcome::Installed)
}
