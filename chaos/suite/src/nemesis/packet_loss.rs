//! A server loses 5 to 30 % of the packets of the other hosts.

use anyhow::Result;

use super::injection::{FaultInjection, sent_by};
use crate::history::InjectionOutcome;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let host = injection.server();
    let percent = injection.strength(5..=30, 30);
    injection.notes.push(format!("{percent} %"));

    let senders = sent_by(
        injection
            .bed
            .nodes()
            .chain(&injection.bed.witness)
            .filter(|other| *other != host),
    );

    injection.dropping(
        &[(host, format!("{senders} numgen random mod 100 < {percent}"))],
        |injection| Ok(injection.hold()),
    )
}
