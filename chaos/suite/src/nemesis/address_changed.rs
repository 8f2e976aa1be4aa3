//! A server comes back with another address, and later with its first one. Meanwhile only clients reach it at the first.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::injection::{FaultInjection, sent_by};
use crate::history::InjectionOutcome;
use crate::testbed::host::TestbedHost;
use crate::testbed::local::ADDRESS;
use crate::testbed::shell::{run, wait};

/// The distance between the last parts of the two addresses.
const OFFSET: u8 = 60;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(kontiki) = injection.bed.kontiki() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let bed = injection.bed;
    let servers = injection.shuffled_servers();
    let host = injection.note(servers[0]);
    let asked = servers[1];
    let [a, b, c, d] = host.address.octets();
    let moved = host.at(Ipv4Addr::new(a, b, c, d + OFFSET));

    let ip = |verb| {
        run(host
            .command("ip")
            .args(["addr", verb, &format!("{}/24", moved.address), "dev", "eth0"]))
    };

    let start_as = |known: &TestbedHost| {
        bed.kill(host)?;
        kontiki.set(host, ADDRESS, &known.address.to_string())?;
        bed.start(&[host])?;

        wait("the members have the new address", || {
            matches!(kontiki.role(asked, known), Ok(Some(_)))
        })
    };

    ip("add")?;

    let old = format!(
        "{} ip daddr {} tcp dport {{ 6443, 6444, 10250 }}",
        sent_by(bed.nodes().chain(&bed.witness)),
        host.address
    );

    let effect = injection.dropping(&[(host, old)], |injection| {
        start_as(&moved).map(|()| injection.hold())
    })?;

    bed.kill(host)?;
    ip("del")?;
    start_as(host).map(|()| effect)
}
