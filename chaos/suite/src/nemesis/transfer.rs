//! The leader transfers its leadership.

use anyhow::Result;

use super::injection::Injection;
use crate::history::Effect;

pub fn inject(injection: &mut Injection<'_>) -> Result<Effect> {
    let Some(kontiki) = injection.bed.kontiki() else { return Ok(Effect::Skipped) };
    let Some(leader) = injection.bed.leader() else { return Ok(Effect::Skipped) };
    Ok(match kontiki.member(injection.note(leader), &["transfer-leader"]) {
        Ok(answer) if answer.contains("transferred") => Effect::Installed,
        Ok(_) => Effect::Skipped,
        Err(_) => Effect::Indeterminate,
    })
}
