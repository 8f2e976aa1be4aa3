//! Every sync of a server takes up to half a second.

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;
use crate::testbed::local::SYNC;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(kontiki) = injection.bed.kontiki() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let host = injection.server();
    let millis = injection.strength(20..=499, 250);
    injection.notes.push(format!("{millis} ms"));
    kontiki.set(host, SYNC, &format!("slow {}", millis * 1_000))?;
    let effect = injection.hold();
    kontiki.set(host, SYNC, "").map(|()| effect)
}
