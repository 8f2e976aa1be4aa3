//! Partitions. Except in [`clients`], clients and agents still reach every server, so a minority can mislead them.

use anyhow::Result;

use super::injection::{DropRule, FaultInjection, sent_by};
use crate::history::InjectionOutcome;
use crate::testbed::host::{API_PORT, TestbedHost};

/// The leader keeps a bare majority.
pub fn majority(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    cut(injection, |from, to, count| {
        (from <= count / 2) != (to <= count / 2)
    })
}

/// The leader is in the largest minority. With three servers, no side has a majority.
pub fn minority(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    cut(injection, |from, to, count| {
        count == 3 || (from < count / 2) != (to < count / 2)
    })
}

/// Two halves, and one follower that reaches both.
pub fn bridge(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    cut(injection, |from, to, count| {
        from.min(to) < count / 2 && from.max(to) > count / 2
    })
}

/// The leader or a follower can call the others but cannot be called, or the reverse.
pub fn one_way(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let victim = injection.random.below(2) as usize;
    let is_deaf = injection.random.below(2) == 0;

    cut(injection, move |from, to, _| {
        victim == if is_deaf { to } else { from }
    })
}

/// Each server reaches only its neighbours, so each sees another majority. Of three servers, each can call only the next.
pub fn ring(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    cut(injection, |from, to, count| {
        (from + 1) % count != to && (count == 3 || (to + 1) % count != from)
    })
}

/// The leader is alone.
pub fn leader(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    cut(injection, |from, to, _| from == 0 || to == 0)
}

/// The requests of the clients and agents arrive at one server, but its answers do not come back.
pub fn clients(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let server = injection.shuffled_servers()[0];
    let answers = format!("{} tcp sport {API_PORT}", sent_by([injection.note(server)]));
    let hosts = injection.bed.clients.iter().chain(&injection.bed.agents);
    let rules: Vec<DropRule<'_>> = hosts.map(|host| (host, answers.clone())).collect();
    injection.dropping(&rules, |injection| Ok(injection.hold()))
}

/// Drops the calls between positions in a random order of the servers in which the leader is the first.
fn cut(
    injection: &mut FaultInjection<'_>,
    is_cut: impl Fn(usize, usize, usize) -> bool,
) -> Result<InjectionOutcome> {
    let Some(leader) = injection.bed.leader() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let mut servers = injection.shuffled();
    servers.sort_by_key(|server| *server != leader);
    let count = servers.len();
    let mut rules = Vec::new();

    for (to, receiver) in servers.iter().enumerate() {
        for (from, sender) in servers
            .iter()
            .enumerate()
            .filter(|(from, _)| *from != to && is_cut(*from, to, count))
        {
            injection
                .notes
                .push(format!("{} to {}", sender.name, receiver.name));

            injection
                .victims
                .cuts
                .push((sender.name.clone(), receiver.name.clone()));

            rules.push((*receiver, packets(sender, is_cut(to, from, count))));
        }
    }

    injection.dropping(&rules, |injection| Ok(injection.hold()))
}

/// TCP needs packets in both directions, so a cut in one direction spares the connections that the receiver has opened.
fn packets(sender: &TestbedHost, is_mutual: bool) -> String {
    format!(
        "{} {}",
        sent_by([sender]),
        if is_mutual { "" } else { "tcp dport < 10000" }
    )
}
