//! All servers are stopped regularly and started again, one after the other.

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    for host in injection.shuffled() {
        injection.bed.start(&[injection.note(host)])?;
    }

    Ok(InjectionOutcome::Installed)
}
