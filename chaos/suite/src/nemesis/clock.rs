//! The wall clock of a server jumps or drifts, and is then set right. The monotonic clock is not affected.

use std::time::Duration;

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;
use crate::testbed::local::CLOCK;

/// Certificates are valid from five minutes before they are issued.
const BACK_MAX: i64 = 240;
const FORWARD_MAX: i64 = 900;
/// The smallest jump that the status has to name.
const NOTICEABLE: i64 = 10;

pub fn jump(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let seconds = injection.random.below((BACK_MAX + FORWARD_MAX) as u64) as i64 - BACK_MAX;

    let seconds = if injection.judged.is_some() && seconds.abs() < NOTICEABLE {
        NOTICEABLE
    } else {
        seconds
    };

    injection.notes.push(format!("{seconds:+} s"));
    misadjust(injection, |_| seconds)
}

/// The clock stands still, or runs up to five times too fast.
pub fn drift(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let gain = [-1, 1, 4][injection.random.below(3) as usize];
    injection.notes.push(format!("{gain:+} s per second"));
    misadjust(injection, |second| gain * second)
}

/// libfaketime reads the offset once per second.
fn misadjust(injection: &mut FaultInjection<'_>, offset: impl Fn(i64) -> i64) -> Result<InjectionOutcome> {
    let Some(kontiki) = injection.bed.kontiki() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let host = injection.server();
    let mut second = 0;

    let mut tick = || {
        second += 1;
        kontiki.set(host, CLOCK, &format!("{:+}", offset(second)))?;
        std::thread::sleep(Duration::from_secs(1));
        anyhow::Ok(())
    };

    if !injection.hold_until_named(&mut tick)? {
        (0..=injection.lasts.as_secs()).try_for_each(|_| tick())?;
    }

    kontiki
        .set(host, CLOCK, "+0")
        .map(|()| InjectionOutcome::Installed)
}
