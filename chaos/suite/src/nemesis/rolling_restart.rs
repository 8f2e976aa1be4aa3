//! All servers are stopped regularly and started again, one after the other.

use anyhow::Result;

use super::injection::Injection;
use crate::history::Effect;

pub fn inject(injection: &mut Injection<'_>) -> Result<Effect> {
    for host in injection.shuffled() {
        injection.bed.start(&[injection.note(host)])?;
    }
    Ok(Effect::Installed)
}
