//! A server loses 5 to 30 % of the packets of the other hosts.

use anyhow::Result;

use super::strike::{Strike, sent_by};
use crate::history::Effect;

pub fn strike(strike: &mut Strike<'_>) -> Result<Effect> {
    let (host, percent) = (strike.server(), 5 + strike.random.below(26));
    strike.notes.push(format!("{percent} %"));
    let senders = sent_by(strike.bed.nodes().filter(|other| *other != host));
    strike.dropping(&[(host, format!("{senders} numgen random mod 100 < {percent}"))], |strike| {
        Ok(strike.hold())
    })
}
