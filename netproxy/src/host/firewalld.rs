//! Opens firewalld with two policies, whose files outlast its reloads and restarts. They work with both of its backends, and
//! with any assignment of zones.
//!
//! firewalld learns of a new policy only in a reload, which also discards the settings that are not permanent. So it is reloaded
//! once, and only if that changes nothing else. It is recognized by its rules in this network namespace: a daemon that another
//! namespace has is not called.

mod policies;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::fault::HostFault;
use super::files;
use super::members::AllowedSources;
use crate::kernel::{feed, generation_with, tool};
use policies::{POLICIES, RichRule};

const FOLDER: &str = "/etc/firewalld/policies";
const CALL_MAX: Duration = Duration::from_secs(60);
/// Pause between two comparisons of firewalld's settings while its rules stay the same. One takes seconds.
const COMPARE_EVERY: Duration = Duration::from_secs(60);

const SAVE: &str = "keep the running settings with `firewall-cmd --runtime-to-permanent` if you need them, then run \
                    `firewall-cmd --reload`";

#[derive(Default)]
pub(super) struct Firewalld {
    /// The rules in its table of nftables, and the generation in which they were read.
    table: Option<(u32, String)>,
    /// The rules of the kernel with which the policies were found to be right.
    checked: Option<(String, AllowedSources)>,
    /// The rules of the kernel with which a reload was refused.
    refused: Option<(String, Instant, HostFault)>,
}

impl Firewalld {
    /// Returns whether firewalld filters packets. `in_iptables` are its rules if it uses that backend.
    pub(super) async fn open(
        &mut self,
        in_iptables: Option<String>,
        allowed: &AllowedSources,
    ) -> Result<bool, HostFault> {
        let Some(kernel) = self.rules(in_iptables).await else {
            return Ok(false);
        };

        let has_files = POLICIES.iter().all(|(name, _)| Path::new(&path(name)).exists());

        if !allowed.is_known() && has_files && has_policies(&kernel) {
            return Ok(true);
        }

        let failed = |error| fault(&error).fatal_if(!has_policies(&kernel));
        let known = || policies::hosts(&std::fs::read_to_string(path(POLICIES[0].0)).unwrap_or_default());
        let hosts = allowed.hosts.clone().unwrap_or_else(known);
        let rules = policies::rules(&allowed.pods, &hosts, allowed.destinations.as_ref());

        for ((name, egress), rules) in POLICIES.iter().zip(&rules) {
            files::write(&path(name), &policies::file(egress, rules)).map_err(failed)?;
        }

        if self
            .checked
            .as_ref()
            .is_some_and(|(checked, with)| (checked, with) == (&kernel, allowed))
        {
            return Ok(true);
        }

        if let Some((with, at, fault)) = &self.refused
            && *with == kernel
            && at.elapsed() < COMPARE_EVERY
        {
            return Err(fault.clone());
        }

        if !set_rules(&rules).await.map_err(failed)? {
            if let Some(setting) = reload().await.map_err(failed)? {
                self.refused = Some((kernel, Instant::now(), unsaved(&setting)));
                return Err(unsaved(&setting));
            }

            tracing::info!("reloaded firewalld with the policies for the cluster");
            return Ok(true);
        }

        self.checked = Some((kernel, allowed.clone()));
        Ok(true)
    }

    /// Fails as [`Self::open`] would.
    pub(super) async fn examine(&mut self, in_iptables: Option<String>) -> Result<(), HostFault> {
        if self
            .rules(in_iptables)
            .await
            .is_none_or(|kernel| has_policies(&kernel))
        {
            return Ok(());
        }

        match compare().await.map_err(|error| fault(&error))? {
            (_, Some(setting)) => Err(unsaved(&setting)),
            (_, None) => Ok(()),
        }
    }

    /// The rules that firewalld has in the kernel.
    async fn rules(&mut self, in_iptables: Option<String>) -> Option<String> {
        let Some(generation) = generation_with("inet", "firewalld") else {
            return in_iptables;
        };

        if self.table.as_ref().is_none_or(|(read, _)| *read != generation) {
            let words = ["--stateless", "--terse", "list", "table", "inet", "firewalld"];

            self.table = feed(tool("nft").args(words), "")
                .await
                .ok()
                .map(|listed| (generation, listed));
        }

        Some(
            self.table
                .as_ref()
                .map(|(_, listed)| listed.clone())
                .unwrap_or_default(),
        )
    }
}

/// Removes the policies. If firewalld cannot be reloaded, they stay without rules until its next reload.
pub(super) async fn remove(in_iptables: Option<String>) -> io::Result<()> {
    for (name, _) in POLICIES {
        files::remove(&path(name))?;

        // firewalld keeps this copy of a file that it replaces.
        files::remove(&format!("{}.old", path(name)))?;
    }

    let is_loaded = Firewalld::default()
        .rules(in_iptables)
        .await
        .is_some_and(|kernel| has_policies(&kernel));

    if is_loaded && call(&["--state"]).await.is_ok() && reload().await?.is_some() {
        set_rules(&[Vec::new(), Vec::new()]).await?;
    }

    Ok(())
}

fn path(policy: &str) -> String {
    format!("{FOLDER}/{policy}.xml")
}

/// The chains of a policy are named after it.
fn has_policies(kernel: &str) -> bool {
    POLICIES.iter().all(|(name, _)| kernel.contains(name))
}

fn fault(error: &io::Error) -> HostFault {
    HostFault::new(
        format!("cannot open firewalld for pods: {error}"),
        "correct this error, then: systemctl restart firewalld",
    )
}

fn unsaved(setting: &str) -> HostFault {
    HostFault::new(
        format!("firewalld has to be reloaded for pods, which would change its running settings ({setting})"),
        SAVE,
    )
}

/// Gives the running policies these rules. Returns whether firewalld knows both.
async fn set_rules(rules: &[Vec<RichRule>; 2]) -> io::Result<bool> {
    for ((name, _), rules) in POLICIES.iter().zip(rules) {
        let listed = match call(&["--policy", name, "--list-rich-rules"]).await {
            Err(error) if is_unknown_policy(&error) => return Ok(false),
            listed => listed?,
        };

        let wanted: Vec<String> = rules.iter().map(RichRule::text).collect();
        let wanted: BTreeSet<&str> = wanted.iter().map(String::as_str).collect();
        let present: BTreeSet<&str> = listed.lines().filter(|line| !line.is_empty()).collect();

        for (option, rules) in [
            ("--add-rich-rule", &wanted - &present),
            ("--remove-rich-rule", &present - &wanted),
        ] {
            if !rules.is_empty() {
                let words = rules.iter().flat_map(|rule| [option, *rule]);
                call(&["--policy", *name].into_iter().chain(words).collect::<Vec<_>>()).await?;
            }
        }
    }

    Ok(true)
}

/// `firewall-cmd` names the cause of a failure in its output, which the error quotes. If a policy disappears after it has been
/// looked up, the message is that of D-Bus about its object.
fn is_unknown_policy(error: &io::Error) -> bool {
    let output = error.to_string();

    output.contains("INVALID_POLICY") || output.contains("FirewallD1.config.policy\" doesn't exist")
}

/// Returns the running zones, and a setting that differs from the permanent ones.
async fn compare() -> io::Result<(String, Option<String>)> {
    // firewalld notices a removed file after some seconds. A list of the policies that is under way then fails.
    for _ in POLICIES {
        match compare_once().await {
            Err(error) if is_unknown_policy(&error) => {}
            result => return result,
        }
    }

    compare_once().await
}

async fn compare_once() -> io::Result<(String, Option<String>)> {
    let both = |words: &'static [&'static str]| async move {
        let permanent = [&["--permanent"][..], words].concat();
        tokio::try_join!(call(words), call(&permanent))
    };

    let (zones, others, direct) = tokio::try_join!(
        both(&["--list-all-zones"]),
        both(&["--list-all-policies"]),
        both(&["--direct", "--get-all-rules"])
    )?;

    let [running, permanent] = [&direct.0, &direct.1].map(|rules| rules.lines().collect::<BTreeSet<_>>());

    let difference = policies::difference(&zones.0, &zones.1)
        .or_else(|| policies::difference(&others.0, &others.1))
        .or_else(|| {
            running
                .symmetric_difference(&permanent)
                .next()
                .map(|rule| format!("direct rule {rule}"))
        });

    Ok((zones.0, difference))
}

/// Reloads firewalld, or returns a setting that this would change.
async fn reload() -> io::Result<Option<String>> {
    let (before, difference) = compare().await?;

    if difference.is_some() {
        return Ok(difference);
    }

    call(&["--reload"]).await?;
    let mut assigned = policies::settings(&before);
    assigned.retain(|(_, key, _)| *key == "interfaces");

    if !assigned.is_empty() {
        let after = call(&["--list-all-zones"]).await?;

        for (zone, _, interface) in &assigned - &policies::settings(&after) {
            call(&["--zone", zone, "--change-interface", interface]).await?;
        }
    }

    Ok(None)
}

async fn call(words: &[&str]) -> io::Result<String> {
    let mut command = tool("firewall-cmd");
    let output = tokio::time::timeout(CALL_MAX, feed(command.env("LC_ALL", "C").args(words), "")).await;
    let output = output.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    output.map_err(|error| io::Error::other(format!("firewall-cmd {}: {error}", words[0])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_that_disappears_during_a_call_is_unknown() {
        for (output, is_unknown) in [
            ("Error: INVALID_POLICY: kontiki-input", true),
            (
                r#"Error: Method "getSettings" with signature "" on interface "org.fedoraproject.FirewallD1.config.policy" doesn't exist"#,
                true,
            ),
            ("FirewallD is not running", false),
        ] {
            assert_eq!(
                is_unknown_policy(&io::Error::other(output)),
                is_unknown,
                "{output}"
            );
        }
    }
}
