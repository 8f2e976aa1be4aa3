//! The leader transfers its leadership.

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(kontiki) = injection.bed.kontiki() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let Some(leader) = injection.bed.leader() else {
        return Ok(InjectionOutcome::Skipped);
    };

    Ok(
        match kontiki.member(injection.note(leader), &["transfer-leader"]) {
            Ok(answer) if answer.contains("transferred") => InjectionOutcome::Installed,
            Ok(_) => InjectionOutcome::Skipped,
            Err(_) => InjectionOutcome::Indeterminate,
        },
    )
}
