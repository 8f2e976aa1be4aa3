//! One installation of a fault: the choice of its victims, and rules that drop packets.

use std::time::Duration;

use anyhow::Result;
use tests::random::Random;

use crate::history::{Effect, Fact, Recorder};
use crate::testbed::Testbed;
use crate::testbed::host::Host;
use crate::testbed::shell::run;

pub struct Injection<'a> {
    pub bed: &'a Testbed,
    pub history: &'a Recorder,
    pub random: Random,
    pub lasts: Duration,
    /// What was done, for the history.
    pub notes: Vec<String>,
}

/// A host, and the nftables match of the packets that it does not receive.
pub type Rule<'a> = (&'a Host, String);

impl<'a> Injection<'a> {
    /// Lets the fault last.
    pub fn hold(&self) -> Effect {
        std::thread::sleep(self.lasts);
        Effect::Installed
    }

    /// All servers in random order.
    pub fn shuffled(&mut self) -> Vec<&'a Host> {
        let mut servers: Vec<&Host> = self.bed.servers.iter().collect();
        servers.sort_by_cached_key(|_| self.random.draw());
        servers
    }

    pub fn server(&mut self) -> &'a Host {
        let server = self.shuffled()[0];
        self.note(server)
    }

    pub fn agent(&mut self) -> Option<&'a Host> {
        let index = self.random.draw().checked_rem(self.bed.agents.len() as u64)?;
        Some(self.note(&self.bed.agents[index as usize]))
    }

    /// The host on which the workload `records` has last opened its volumes.
    pub fn holder(&self) -> Option<&'a Host> {
        let node = self.history.after(0).into_iter().rev().find_map(|entry| match entry.fact {
            Fact::Opened { node, .. } => Some(node),
            _ => None,
        })?;
        self.bed.nodes().find(|host| host.name == node)
    }

    /// The holder, or another host, which may be the target of a move. `None` without the workload `records`.
    pub fn volume_host(&mut self) -> Option<&'a Host> {
        let (holder, all) = (self.holder()?, self.bed.nodes().collect::<Vec<_>>());
        let host = all.get(self.random.below(2 * all.len() as u64) as usize).copied().unwrap_or(holder);
        Some(self.note(host))
    }

    /// Mostly a minority of the servers, often with the leader. Sometimes all of them.
    pub fn victims(&mut self) -> Vec<&'a Host> {
        let mut servers = self.shuffled();
        if self.random.below(2) == 0 {
            let leader = self.bed.leader();
            servers.sort_by_key(|server| Some(*server) != leader);
        }
        if self.random.below(6) > 0 {
            servers.truncate(servers.len() / 2);
        }
        servers.into_iter().map(|server| self.note(server)).collect()
    }

    pub fn note(&mut self, host: &'a Host) -> &'a Host {
        self.notes.push(host.name.clone());
        host
    }

    /// Drops packets while `meanwhile` runs. Packets from and to pods are not affected.
    pub fn dropping(
        &mut self,
        rules: &[Rule<'_>],
        meanwhile: impl FnOnce(&mut Self) -> Result<Effect>,
    ) -> Result<Effect> {
        let table = format!("ip chaos{}", self.random.draw());
        for (host, rule) in rules {
            let chain = format!("add chain {table} input {{ type filter hook input priority -300; }}");
            run(host
                .command("nft")
                .arg(format!("add table {table}; {chain}; add rule {table} input {rule} drop")))?;
        }
        let effect = meanwhile(self);
        for (host, _) in rules {
            run(host.command("nft").arg(format!("add table {table}; delete table {table}")))?;
        }
        effect
    }
}

/// Matches the packets of some hosts.
pub fn sent_by<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> String {
    let addresses: Vec<String> = hosts.into_iter().map(|host| host.address.to_string()).collect();
    format!("ip saddr {{ {} }}", addresses.join(", "))
}
