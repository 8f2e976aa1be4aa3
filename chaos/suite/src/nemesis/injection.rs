//! One installation of a fault: the choice of its victims, and rules that drop packets.

use std::cell::Cell;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::Result;
use tests::random::Random;
use tokio_util::sync::CancellationToken;

use super::diagnosis::{self, AffectedHosts};
use super::outage;
use crate::check::status_names_the_cause::{DELAY_MAX, named_after};
use crate::cluster::VOLUME_HOST;
use crate::history::{EntryOutcome, ExpectedDiagnosis, HistoryFact, HistoryRecorder, InjectionOutcome};
use crate::plan::ClusterFault;
use crate::testbed::Testbed;
use crate::testbed::host::TestbedHost;
use crate::testbed::shell::run;

/// The time between two looks at the reports of the status.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

pub struct FaultInjection<'a> {
    pub bed: &'a Testbed,
    pub history: &'a HistoryRecorder,
    pub random: Random,
    pub lasts: Duration,
    /// What was done, for the history.
    pub notes: Vec<String>,
    /// The fault, if the run judges the status or the notifications.
    pub judged: Option<ClusterFault>,
    pub judges_outages: bool,
    pub stop: &'a CancellationToken,
    pub victims: AffectedHosts,
    /// Whether the status has had the time to name the fault.
    pub is_held: Cell<bool>,
}

/// A host, and the nftables match of the packets that it does not receive.
pub type DropRule<'a> = (&'a TestbedHost, String);

impl<'a> FaultInjection<'a> {
    /// Lets the fault last.
    pub fn hold(&self) -> InjectionOutcome {
        let look = || {
            std::thread::sleep(LOOK_INTERVAL);
            Ok::<_, Infallible>(())
        };

        let Ok(is_held) = self.hold_until_named(look);

        if !is_held {
            std::thread::sleep(self.lasts);
        }

        InjectionOutcome::Installed
    }

    /// Repeats `step` until every server has named the fault, or has had its time. Returns false at once if the run does not
    /// judge the status, or if the fault has no diagnosis.
    pub fn hold_until_named<E>(&self, mut step: impl FnMut() -> Result<(), E>) -> Result<bool, E> {
        let Some(diagnosis) = self.diagnosis() else {
            return Ok(false);
        };

        let known = self.history.count();
        let began = self.history.now();
        self.is_held.set(true);

        if self.judges_outages {
            outage::wait_until_sent(self.history, self.stop);

            self.history.since(
                began,
                EntryOutcome::Ok,
                HistoryFact::Lasted(diagnosis::of_outage(diagnosis)),
            );

            return Ok(true);
        }

        while self.history.now() <= began + DELAY_MAX
            && named_after(&self.history.after(known), began, &diagnosis).is_none()
        {
            step()?;
        }

        self.history
            .since(began, EntryOutcome::Ok, HistoryFact::Held(diagnosis));

        Ok(true)
    }

    /// Whether the status has to name the fault, and has not had the time.
    pub fn owes_hold(&self) -> bool {
        self.diagnosis().is_some() && !self.is_held.get()
    }

    fn diagnosis(&self) -> Option<ExpectedDiagnosis> {
        let servers: Vec<&str> = self.bed.servers.iter().map(|host| &*host.name).collect();
        diagnosis::of(self.judged?, &servers, &self.victims).ok()
    }

    /// The strength of a fault. If the run judges the status, it is at least `noticeable`: a weaker fault needs no finding.
    pub fn strength(&mut self, range: RangeInclusive<u64>, noticeable: u64) -> u64 {
        let least = if self.judged.is_some() {
            noticeable
        } else {
            *range.start()
        };

        least + self.random.below(range.end() - least + 1)
    }

    /// All servers and the witness in random order.
    pub fn shuffled(&mut self) -> Vec<&'a TestbedHost> {
        let mut servers: Vec<&TestbedHost> = self.bed.voters().collect();
        servers.sort_by_cached_key(|_| self.random.draw());
        servers
    }

    /// The same without the witness.
    pub fn shuffled_servers(&mut self) -> Vec<&'a TestbedHost> {
        let mut servers = self.shuffled();
        servers.retain(|host| Some(*host) != self.bed.witness.as_ref());
        servers
    }

    /// A server or the witness.
    pub fn server(&mut self) -> &'a TestbedHost {
        let server = self.shuffled()[0];
        self.note(server)
    }

    pub fn agent(&mut self) -> Option<&'a TestbedHost> {
        let index = self.random.draw().checked_rem(self.bed.agents.len() as u64)?;
        Some(self.note(&self.bed.agents[if self.judges_outages { 0 } else { index as usize }]))
    }

    /// The host with the volume of the workload `status` or `outages`, or that on which `records` has last opened its volumes.
    pub fn holder(&self) -> Option<&'a TestbedHost> {
        if self.judged.is_some() {
            let server = self.bed.servers.first().filter(|_| self.judges_outages);
            return self.bed.nodes().find(|host| host.name == VOLUME_HOST).or(server);
        }

        let node = self
            .history
            .after(0)
            .into_iter()
            .rev()
            .find_map(|entry| match entry.fact {
                HistoryFact::Opened { node, .. } => Some(node),
                _ => None,
            })?;

        self.bed.nodes().find(|host| host.name == node)
    }

    /// The holder, or another host, which may be the target of a move. `None` without a holder.
    pub fn volume_host(&mut self) -> Option<&'a TestbedHost> {
        let holder = self.holder()?;
        let all = self.bed.nodes().collect::<Vec<_>>();

        let host = all
            .get(self.random.below(2 * all.len() as u64) as usize)
            .copied()
            .unwrap_or(holder);

        Some(self.note(if self.judges_outages { holder } else { host }))
    }

    /// Mostly a minority of the servers, often with the leader. Sometimes all of them.
    pub fn victims(&mut self) -> Vec<&'a TestbedHost> {
        self.victims_up_to(self.bed.voters().count())
    }

    /// The victims of a fault that stops servers. If the run judges the status, one server is left to report it.
    pub fn stopped(&mut self) -> Vec<&'a TestbedHost> {
        self.victims_up_to(self.bed.voters().count() - usize::from(self.judged.is_some()))
    }

    fn victims_up_to(&mut self, count_max: usize) -> Vec<&'a TestbedHost> {
        let mut servers = self.shuffled();

        if self.random.below(2) == 0 {
            let leader = self.bed.leader();
            servers.sort_by_key(|server| Some(*server) != leader);
        }

        if self.random.below(6) > 0 {
            servers.truncate(servers.len() / 2);
        }

        servers
            .into_iter()
            .take(count_max)
            .map(|server| self.note(server))
            .collect()
    }

    pub fn note(&mut self, host: &'a TestbedHost) -> &'a TestbedHost {
        self.notes.push(host.name.clone());
        self.victims.hosts.push(host.name.clone());
        host
    }

    /// Drops packets while `meanwhile` runs. Packets from and to pods are not affected.
    pub fn dropping(
        &mut self,
        rules: &[DropRule<'_>],
        meanwhile: impl FnOnce(&mut Self) -> Result<InjectionOutcome>,
    ) -> Result<InjectionOutcome> {
        let table = format!("ip chaos{}", self.random.draw());

        for (host, rule) in rules {
            let chain = format!("add chain {table} input {{ type filter hook input priority -300; }}");

            run(host.command("nft").arg(format!(
                "add table {table}; {chain}; add rule {table} input {rule} drop"
            )))?;
        }

        let effect = meanwhile(self);

        for (host, _) in rules {
            run(host
                .command("nft")
                .arg(format!("add table {table}; delete table {table}")))?;
        }

        effect
    }
}

/// Matches the packets of some hosts.
pub fn sent_by<'a>(hosts: impl IntoIterator<Item = &'a TestbedHost>) -> String {
    let addresses: Vec<String> = hosts.into_iter().map(|host| host.address.to_string()).collect();
    format!("ip saddr {{ {} }}", addresses.join(", "))
}
