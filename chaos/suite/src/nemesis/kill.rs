//! `kill -9` of servers. Their containers keep running.

use anyhow::Result;

use super::strike::Strike;
use crate::history::Effect;

pub fn strike(strike: &mut Strike<'_>) -> Result<Effect> {
    let victims = strike.victims();
    victims.iter().try_for_each(|host| strike.bed.kill(host))?;
    let effect = strike.hold();
    strike.bed.start(&victims).map(|()| effect)
}
