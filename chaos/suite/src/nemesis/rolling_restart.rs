//! All servers are stopped regularly and started again, one after the other.

use anyhow::Result;

use super::strike::Strike;
use crate::history::Effect;

pub fn strike(strike: &mut Strike<'_>) -> Result<Effect> {
    for host in strike.shuffled() {
        strike.bed.start(&[strike.note(host)])?;
    }
    Ok(Effect::Installed)
}
