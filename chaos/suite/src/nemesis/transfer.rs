//! The leader transfers its leadership.

use anyhow::Result;

use super::strike::Strike;
use crate::history::Effect;

pub fn strike(strike: &mut Strike<'_>) -> Result<Effect> {
    let Some(kontiki) = strike.bed.kontiki() else { return Ok(Effect::Skipped) };
    let Some(leader) = strike.bed.leader() else { return Ok(Effect::Skipped) };
    Ok(match kontiki.member(strike.note(leader), &["transfer-leader"]) {
        Ok(answer) if answer.contains("transferred") => Effect::Installed,
        Ok(_) => Effect::Skipped,
        Err(_) => Effect::Indeterminate,
    })
}
