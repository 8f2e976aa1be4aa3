//! Decides what is wrong with the servers as a group, from what each of them has reported. Every server that has the same
//! reports comes to the same findings.

use std::collections::{BTreeMap, BTreeSet};

use super::advice::{ServerSelector, span};
use super::catalog::FindingName;
use super::finding::HealthFinding;
use super::summary::ServerSummary;
use kontiki_cluster::peers::links::{PeerLink, SummaryError};
use kontiki_cluster::peers::members::ReplicationFault;
use kontiki_cluster::peers::{ListedMember, MemberList, MemberRole};
use values::command_line;

/// A server that lacks more entries of the log is not keeping up.
const BEHIND_MAX: u64 = 1000;
/// Tokens and certificates tolerate more, but the times in the history and in logs become misleading.
const SKEW_MS_MAX: u64 = 2000;
/// Each write waits for a round trip, and none succeeds beyond 300 ms.
const ROUND_TRIP_MS_MAX: u64 = 100;
const LOSS_PERCENT_MAX: u64 = 3;

/// The servers of a cluster as the asked one knows them.
#[derive(Default)]
pub(super) struct MemberFacts {
    pub(super) membership: MemberList,
    /// The number of the asked server.
    pub(super) own: String,
    /// By the numbers of the servers.
    pub(super) summaries: BTreeMap<String, Result<ServerSummary, SummaryError>>,
    /// The servers that have been learners for too long.
    pub(super) late_learners: BTreeSet<String>,
    /// Whether all servers support a higher feature level than the cluster uses.
    pub(super) is_uncommitted: bool,
    /// Whether two voters would be what is left of more.
    pub(super) had_three_voters: bool,
    /// Whether the asked server has contact with a leader.
    pub(super) has_leader: bool,
}

/// The calling and the called server, and the text about their link.
type LinkDescription<'a> = ([&'a ListedMember; 2], String);

impl MemberFacts {
    pub(super) fn findings(&self) -> Vec<HealthFinding> {
        let members = &self.membership.members;

        let mut down = self.pairs(|[one, other], link| {
            let error = link.error.as_ref().filter(|_| !self.is_unreachable(other))?;

            Some(format!(
                "{} cannot reach {}: {error}",
                self.name(one),
                self.name(other)
            ))
        });

        // Each end of a cut link knows only its own direction, and both have to name the same server.
        for (pair, _) in &mut down {
            pair.sort_by_key(|end| members.iter().position(|member| member == *end));
        }

        let mut found: Vec<HealthFinding> = members
            .iter()
            .flat_map(|member| self.of_member(member, &down))
            .collect();

        let slow = self.pairs(|[one, other], link| {
            // A busy host delays the answers in one direction only.
            let back = self.link(other, one).and_then(|back| back.round_trip_ms);
            let time = link.round_trip_ms?.min(back.unwrap_or(u64::MAX));

            (time >= ROUND_TRIP_MS_MAX).then(|| {
                format!(
                    "a round trip between {} and {} takes {time} ms",
                    self.name(one),
                    self.name(other)
                )
            })
        });

        let lossy = self.pairs(|[one, other], link| {
            let loss = link.loss_percent.filter(|loss| *loss >= LOSS_PERCENT_MAX)?;

            Some(format!(
                "{loss} % of the packets from {} to {} are lost",
                self.name(one),
                self.name(other)
            ))
        });

        for (name, pairs, fix) in [
            (
                FindingName::ServerLinkDown,
                down,
                "allow connections to the peer port in both directions; check the firewalls and routes of",
            ),
            (
                FindingName::ServerLinkSlow,
                slow,
                "no write succeeds beyond 300 ms; move the servers closer, or check the network of",
            ),
            (
                FindingName::ServerLinkLossy,
                lossy,
                "check the cables, switches and load of the network of",
            ),
        ] {
            found.extend(pairs.iter().map(|(pair, what)| {
                let count =
                    |end: &&&ListedMember| pairs.iter().filter(|(pair, _)| pair.contains(end)).count();

                let culprit = pair.iter().max_by_key(count).unwrap_or(&pair[1]);

                self.name(culprit)
                    .finding(name, what, format!("{fix} {}", culprit.label()))
            }));
        }

        found.extend(self.of_clocks());
        found.extend(self.of_group());
        found.extend(self.of_rules());

        found.extend(
            self.summaries
                .values()
                .flatten()
                .flat_map(|summary| summary.findings.iter().cloned()),
        );

        found
    }

    /// Whether the cluster can commit a write, as far as the asked server knows.
    fn can_write(&self) -> bool {
        self.membership.may_fail().is_some() && self.has_leader
    }

    fn name(&self, member: &ListedMember) -> ServerSelector {
        ServerSelector(self.membership.handle(member).to_owned(), member.noun())
    }

    fn link(&self, from: &ListedMember, to: &ListedMember) -> Option<&PeerLink> {
        self.summaries
            .get(&from.id)?
            .as_ref()
            .ok()?
            .links
            .iter()
            .find(|link| link.to == to.id)
    }

    /// Whether no server that has reported reaches this one.
    fn is_unreachable(&self, member: &ListedMember) -> bool {
        let mut links = self
            .membership
            .members
            .iter()
            .filter_map(|from| self.link(from, member))
            .peekable();

        links.peek().is_some() && links.all(|link| link.error.is_some())
    }

    /// The pairs of servers for which `describe` has a text in either direction.
    fn pairs(
        &self,
        describe: impl Fn([&ListedMember; 2], &PeerLink) -> Option<String>,
    ) -> Vec<LinkDescription<'_>> {
        let members = &self.membership.members;
        let mut found = Vec::new();

        for (index, one) in members.iter().enumerate() {
            for other in &members[index + 1..] {
                let from = |from, to| Some(([from, to], describe([from, to], self.link(from, to)?)?));
                found.extend(from(one, other).or_else(|| from(other, one)));
            }
        }

        found
    }

    fn of_member(&self, member: &ListedMember, down: &[LinkDescription<'_>]) -> Vec<HealthFinding> {
        let server = self.name(member);
        let mut found = Vec::new();
        let label = format!("{} {}", member.noun(), member.label());
        let summary = self.summaries.get(&member.id);

        let has_fault = summary.is_some_and(|summary| {
            summary.as_ref().is_ok_and(|summary| {
                summary
                    .findings
                    .iter()
                    .any(|finding| finding.is(FindingName::DiskFailing))
            })
        });

        let is_explained = has_fault || down.iter().any(|(pair, _)| pair.contains(&member));

        // Without a leader, no server replicates.
        let is_left_out = member.reachable == Some(false)
            || (member.fault == Some(ReplicationFault::Detached) && self.can_write());

        if self.is_unreachable(member) {
            let fix = match self.can_write() {
                true => format!(
                    "start or connect it; if it is lost, join another host in its place after: {}",
                    command_line!("kontiki member remove {}", server.0)
                ),
                false => "start it, or repair the network to it".to_owned(),
            };

            let finding = server.finding(
                FindingName::ServerUnreachable,
                format!("{label} is unreachable"),
                fix,
            );

            found.push(HealthFinding {
                server: member.name.clone(),
                ..finding
            });
        } else if is_left_out && !is_explained {
            let what = format!("{label} runs, but takes no part in replication");
            found.push(server.finding(FindingName::ServerNotReady, what, server.log()));
        }

        found.extend(self.of_replication(member));

        if let Some(Err(why)) = summary {
            let fix = match why {
                SummaryError::NotRunning => format!("wait; if it lasts, {}", server.log()),
                SummaryError::Silent | SummaryError::Unreadable(_) => {
                    "start it, or repair the network to it".to_owned()
                }
            };

            let what = format!("the disks, backups and certificates of {server} are not checked: {why}");
            found.push(server.finding(FindingName::ServerNotChecked, what, fix));
        }

        let test = format!("check its disk and network {}", server.run("sudo kontiki check"));

        if let Some(behind) = member.behind.filter(|behind| *behind >= BEHIND_MAX) {
            found.push(server.finding(
                FindingName::ServerLagging,
                format!("{label} lacks {behind} entries of the log"),
                test,
            ));
        }

        if member.role == MemberRole::Learner && self.late_learners.contains(&member.id) {
            let command = command_line!("kontiki member remove {}", server.0);
            let fix = format!("start it again with --join; or give it up: {command}");

            found.push(server.finding(
                FindingName::ServerStaysLearner,
                format!("{label} has joined, but does not become a voter"),
                fix,
            ));
        }

        found
    }

    fn of_replication(&self, member: &ListedMember) -> Option<HealthFinding> {
        let server = self.name(member);
        let label = format!("{} {}", member.noun(), member.label());

        let (name, what, fix) = match member.fault? {
            ReplicationFault::Detached => return None,
            ReplicationFault::Stalled => (
                FindingName::ServerLagging,
                format!("{label} answers the leader, but stores none of its entries"),
                format!("check its disk and network {}", server.run("sudo kontiki check")),
            ),
            ReplicationFault::RolledBack => (
                FindingName::ServerRolledBack,
                format!("the data of {label} went back in time, and it has not caught up"),
                "start or connect the other servers; only if the newer data is lost: kontiki recover"
                    .to_owned(),
            ),
            ReplicationFault::Forked => (
                FindingName::ServerForked,
                format!("{label} and the leader have different writes, because servers went back in time"),
                format!(
                    "to keep only its writes, stop all servers and run {}; to drop them, join it again after: {}",
                    server.run("sudo kontiki recover"),
                    command_line!("kontiki member remove {}", server.0)
                ),
            ),
        };

        Some(server.finding(name, what, fix))
    }

    fn of_clocks(&self) -> Vec<HealthFinding> {
        let own = self
            .membership
            .members
            .iter()
            .find(|member| member.id == self.own);

        let skew = |member: &ListedMember| match own.and_then(|own| self.link(own, member)) {
            _ if member.id == self.own => Some(0),
            link => link.and_then(|link| link.skew_ms).or(member.skew_ms),
        };

        let finding = |(member, ahead_ms): (&ListedMember, i64)| {
            let direction = if ahead_ms < 0 { "behind" } else { "ahead of" };
            let server = self.name(member);
            let amount = span((ahead_ms.unsigned_abs() + 500) / 1000);
            let what = format!("the clock of {server} is {amount} {direction} that of the other servers");

            server.finding(
                FindingName::ClockSkew,
                what,
                format!("synchronize it {}", server.run("sudo timedatectl set-ntp true")),
            )
        };

        wrong_clocks(&self.membership, skew)
            .into_iter()
            .map(finding)
            .collect()
    }

    /// Compares each server with the first one. Which of them is right is for the administrator to say.
    fn of_rules(&self) -> Option<HealthFinding> {
        let mut servers = self.membership.members.iter().filter_map(|member| {
            let summary = self.summaries.get(&member.id)?.as_ref().ok()?;
            Some((self.name(member), summary.rules.as_ref()?))
        });

        let (first, expected) = servers.next()?;

        let differences: Vec<String> = servers
            .filter(|(_, rules)| *rules != expected)
            .map(|(server, rules)| {
                let flags = rules.differences(expected).join(", ");
                format!("{server} has other rules than {first} in {flags}")
            })
            .collect();

        if differences.is_empty() {
            return None;
        }

        let fix = "give all servers the same flags and files, and restart those that you have changed, one at a time";
        Some(HealthFinding::new(
            FindingName::ServerRulesDiffer,
            "",
            differences.join("; "),
            fix,
        ))
    }

    fn of_group(&self) -> Vec<HealthFinding> {
        let mut found = Vec::new();

        if self.membership.voters() == 2 {
            let (members, fix) = match self.membership.witnesses() {
                0 => (
                    "two servers and no witness",
                    "add a third server, or a witness on any small host: kontiki token create --role witness",
                ),
                _ => (
                    "one server and a witness",
                    "add a second server: kontiki token create --role server",
                ),
            };

            let what = format!(
                "the cluster has {members}, and stops if either of them fails; it is less available than one server alone"
            );

            if self.had_three_voters {
                let what = "a member was removed and not replaced, so the repair is not finished: two voters are left";
                found.push(HealthFinding::new(FindingName::VoterNotReplaced, "", what, fix));
            }

            found.push(HealthFinding::new(FindingName::TwoVoters, "", what, fix));
        }

        let versions: BTreeSet<&str> = self
            .membership
            .members
            .iter()
            .filter_map(|member| member.version.as_deref())
            .collect();

        if versions.len() > 1 {
            let what = format!(
                "the servers run different versions: {}",
                versions.into_iter().collect::<Vec<_>>().join(", ")
            );

            found.push(HealthFinding::new(
                FindingName::VersionsDiffer,
                "",
                what,
                "upgrade the others: kontiki upgrade plan",
            ));
        } else if self.is_uncommitted {
            let what = "all servers are upgraded, but the cluster does not use their new features";
            let fix = "once you will not go back to the earlier version: kontiki upgrade commit";
            found.push(HealthFinding::new(FindingName::UpgradeUncommitted, "", what, fix));
        }

        found
    }
}

/// The servers whose clocks differ from that with which most agree, each with how far it is ahead. Between equally large
/// groups, that of the leader is right. `skew` compares a clock with that of any one server.
pub(super) fn wrong_clocks(
    membership: &MemberList,
    skew: impl Fn(&ListedMember) -> Option<i64>,
) -> Vec<(&ListedMember, i64)> {
    let clocks: Vec<(&ListedMember, i64)> = membership
        .members
        .iter()
        .filter_map(|member| Some((member, skew(member)?)))
        .collect();

    let support = |(member, own): &&(&ListedMember, i64)| {
        (
            clocks
                .iter()
                .filter(|(_, other)| own.abs_diff(*other) <= SKEW_MS_MAX)
                .count(),
            member.role == MemberRole::Leader,
        )
    };

    let Some((_, right)) = clocks.iter().rev().max_by_key(support) else {
        return Vec::new();
    };

    let wrong = clocks
        .iter()
        .filter(|(_, skew)| skew.abs_diff(*right) > SKEW_MS_MAX);

    wrong.map(|(member, skew)| (*member, skew - right)).collect()
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;
    use Fault::{ClockAhead, Down, Lossy, Slow};

    /// A fault of a link names the caller first, and then the called server.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Fault {
        Down(char, char),
        Slow(char, char),
        Lossy(char, char),
        ClockAhead(char),
    }

    /// The servers a, b and c as one of them knows them. `a` leads.
    fn servers(asked: char, faults: &[Fault]) -> MemberFacts {
        let has = |fault: Fault| faults.contains(&fault);
        let clock = |server: char| if has(ClockAhead(server)) { 5000 } else { 0 };

        let link = |from: char, to: char| match has(Down(from, to)) {
            true => PeerLink {
                to: to.into(),
                error: Some("refused".into()),
                ..PeerLink::default()
            },
            false => PeerLink {
                to: to.into(),
                round_trip_ms: Some(if has(Slow(from, to)) { 100 } else { 99 }),
                loss_percent: Some(if has(Lossy(from, to)) { 3 } else { 2 }),
                skew_ms: Some(clock(to) - clock(from)),
                error: None,
            },
        };

        let answers = |server: char| !has(Down(asked, server));

        let member = |id: char| {
            let name = id.to_string();
            let role = if id == 'a' { "leader" } else { "voter" };
            json!({"id": name, "name": name, "address": format!("{id}:1"), "role": role, "reachable": answers(id)})
        };

        let summary = |from: char| {
            let links = "abc"
                .chars()
                .filter(|to| *to != from)
                .map(|to| link(from, to))
                .collect();

            (
                from.into(),
                answers(from)
                    .then(|| ServerSummary {
                        links,
                        ..ServerSummary::default()
                    })
                    .ok_or(SummaryError::Silent),
            )
        };

        let members: Value = "abc".chars().map(member).collect();

        MemberFacts {
            membership: MemberList {
                members: json_tree::from_value(members).expect("valid"),
            },
            own: asked.into(),
            summaries: "abc".chars().map(summary).collect(),
            has_leader: true,
            ..MemberFacts::default()
        }
    }

    #[test]
    fn each_server_names_the_same_cause() {
        for (faults, asked, expected) in [
            (vec![], vec!['a', 'b', 'c'], ""),
            (
                vec![Down('a', 'c'), Down('b', 'c'), Down('c', 'a'), Down('c', 'b')],
                vec!['a', 'b'],
                "ServerUnreachable server/c",
            ),
            (
                vec![Down('a', 'c'), Down('b', 'c'), Down('c', 'a'), Down('c', 'b')],
                vec!['c'],
                "ServerUnreachable server/a, ServerUnreachable server/b",
            ),
            (
                vec![Down('a', 'b'), Down('c', 'b')],
                vec!['a', 'b', 'c'],
                "ServerUnreachable server/b",
            ),
            (
                vec![Down('b', 'a'), Down('b', 'c')],
                vec!['a', 'c'],
                "ServerLinkDown server/b",
            ),
            (
                vec![Down('a', 'b'), Down('b', 'a')],
                vec!['a', 'b', 'c'],
                "ServerLinkDown server/b",
            ),
            (
                vec![Down('c', 'a')],
                vec!['a', 'b', 'c'],
                "ServerLinkDown server/c",
            ),
            (
                vec![Slow('a', 'b'), Slow('b', 'a'), Slow('a', 'c'), Slow('c', 'a')],
                vec!['a', 'b', 'c'],
                "ServerLinkSlow server/a",
            ),
            (vec![Slow('a', 'b')], vec!['a', 'b', 'c'], ""),
            (
                vec![Lossy('b', 'a'), Lossy('c', 'a')],
                vec!['a', 'b', 'c'],
                "ServerLinkLossy server/a",
            ),
            (
                vec![Lossy('c', 'a')],
                vec!['a', 'b', 'c'],
                "ServerLinkLossy server/a",
            ),
            (vec![ClockAhead('a')], vec!['a', 'b', 'c'], "ClockSkew server/a"),
            (vec![ClockAhead('c')], vec!['a', 'b', 'c'], "ClockSkew server/c"),
            (
                vec![ClockAhead('b'), Down('a', 'c'), Down('b', 'c')],
                vec!['a', 'b'],
                "ServerUnreachable server/c, ClockSkew server/b",
            ),
        ] {
            for asked in asked {
                let found = crate::status::finding::merged(servers(asked, &faults).findings());

                let (silent, causes): (Vec<_>, Vec<_>) = found
                    .iter()
                    .partition(|one| one.is(FindingName::ServerNotChecked));

                let causes: Vec<String> = causes
                    .iter()
                    .map(|one| format!("{} {}", one.name, one.subject))
                    .collect();

                assert_eq!(causes.join(", "), expected, "{faults:?} at {asked}");

                let failed = faults
                    .iter()
                    .filter(|fault| matches!(fault, Down(caller, _) if *caller == asked));

                assert_eq!(silent.len(), failed.count(), "{faults:?} at {asked}");
            }
        }
    }

    #[test]
    fn a_removal_is_recommended_only_if_it_can_work() {
        let advice = |servers: MemberFacts| servers.findings().remove(0).fix;

        assert_eq!(
            advice(servers('a', &[Down('a', 'c'), Down('b', 'c')])),
            "start or connect it; if it is lost, join another host in its place after: kontiki member remove c"
        );

        for servers in [
            servers('a', &[Down('a', 'b'), Down('a', 'c')]),
            MemberFacts {
                has_leader: false,
                ..servers('a', &[Down('a', 'c'), Down('b', 'c')])
            },
        ] {
            assert_eq!(advice(servers), "start it, or repair the network to it");
        }
    }

    #[test]
    fn a_witness_is_a_third_vote_and_is_called_so() {
        let first = |faults: &[Fault], change: fn(&mut Vec<ListedMember>)| {
            let mut servers = servers('a', faults);
            servers.membership.members[2].is_witness = true;
            change(&mut servers.membership.members);

            servers
                .findings()
                .first()
                .map(|finding| format!("{}: {}", finding.what, finding.fix))
        };

        assert_eq!(first(&[], |_| {}), None);

        for (found, part) in [
            (
                first(&[Down('a', 'c'), Down('b', 'c')], |_| {}),
                "witness c (c:1) is unreachable",
            ),
            (
                first(&[], |all| drop(all.remove(2))),
                "less available than one server alone: add a third server, or a witness",
            ),
            (
                first(&[], |all| drop(all.remove(1))),
                "less available than one server alone: add a second server",
            ),
        ] {
            assert!(
                found.as_ref().is_some_and(|found| found.contains(part)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn the_members_are_judged_by_role_progress_and_version() {
        let names = |change: fn(&mut MemberFacts)| {
            let mut servers = servers('a', &[]);
            change(&mut servers);

            servers
                .findings()
                .into_iter()
                .map(|finding| finding.name)
                .collect::<Vec<_>>()
                .join(" ")
        };

        assert_eq!(
            names(|all| all.membership.members[1].behind = Some(BEHIND_MAX)),
            "ServerLagging"
        );

        assert_eq!(
            names(|all| all.membership.members[1].reachable = Some(false)),
            "ServerNotReady"
        );

        assert_eq!(
            names(|all| all.membership.members[1].fault = Some(ReplicationFault::Detached)),
            "ServerNotReady"
        );

        assert_eq!(
            names(|all| all.membership.members[1].fault = Some(ReplicationFault::Stalled)),
            "ServerLagging"
        );

        assert_eq!(
            names(|all| all.membership.members[1].fault = Some(ReplicationFault::RolledBack)),
            "ServerRolledBack"
        );

        assert_eq!(
            names(|all| all.membership.members[1].fault = Some(ReplicationFault::Forked)),
            "ServerForked"
        );

        assert_eq!(
            names(|all| all.membership.members[2].role = MemberRole::Learner),
            "TwoVoters"
        );

        let late = |all: &mut MemberFacts| {
            (all.membership.members[2].role, all.late_learners) = (MemberRole::Learner, ["c".into()].into())
        };

        assert_eq!(names(late), "ServerStaysLearner TwoVoters");

        let removed = |all: &mut MemberFacts| {
            all.membership.members.pop();
            all.had_three_voters = true;
        };

        assert!(names(removed).contains("VoterNotReplaced"));
        assert_eq!(names(|all| all.is_uncommitted = true), "UpgradeUncommitted");

        assert_eq!(
            names(|all| drop(all.summaries.insert("b".into(), Err(SummaryError::NotRunning)))),
            "ServerNotChecked"
        );

        let versions = |all: &mut MemberFacts| {
            all.membership
                .members
                .iter_mut()
                .for_each(|one| one.version = Some(one.id.clone()))
        };

        assert_eq!(names(versions), "VersionsDiffer");
    }

    #[test]
    fn rules_are_compared_among_the_servers_that_report_them() {
        let found = |rules: Value| {
            let mut servers = servers('a', &[]);

            for (id, summary) in &mut servers.summaries {
                summary.as_mut().unwrap().rules = json_tree::from_value(rules[id.as_str()].clone()).unwrap();
            }

            servers.findings().pop().map(|finding| finding.what)
        };

        assert_eq!(found(json!({"b": {"--x": "1"}, "c": {"--x": "1"}})), None);

        assert_eq!(
            found(json!({"a": {"--x": "1"}, "b": {"--x": "1"}, "c": {"--y": "1"}})).unwrap(),
            "server c has other rules than server a in --x, --y"
        );
    }
}
