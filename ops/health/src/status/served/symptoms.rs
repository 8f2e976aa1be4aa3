//! The ways in which a pod fails to become ready. They decide how soon an outage is reported, and which changes fit it. Pure.

use api_objects::unschedulable::UnschedulableReason;
use json_tree::Value;
use netproxy::views::text;

use super::pulls::OF_PULLS;
use super::restarts::{CrashLoop, containers, last_end};
use super::sources::{WarningEvent, condition};

pub(super) const CREATING: &str = "ContainerCreating";
/// The reasons of a container that only waits for its turn.
pub(super) const STARTING: [&str; 3] = ["", CREATING, "PodInitializing"];

/// The length of the text that is searched for names.
const EVIDENCE_CHARS_MAX: usize = 2000;
/// What upstream's messages say about a volume whose ConfigMap, Secret or key is missing. Other mounts can succeed later.
const OF_MISSING_SOURCE: [&str; 2] = ["\" not found", "non-existent"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SymptomKind {
    /// Nothing has failed so far.
    Starting,
    /// A quota or a policy refuses to create the pod.
    Refused,
    Unschedulable,
    ImagePull,
    /// A container cannot be created, or an object that it needs is missing.
    Setup,
    Crash,
    OutOfMemory,
    /// The containers run, and a probe has not succeeded.
    Unready,
}

#[derive(Clone, Debug)]
pub(super) struct Symptom {
    pub(super) kind: SymptomKind,
    /// What the cluster says about it. It is only searched, and never shown.
    evidence: String,
}

impl Symptom {
    /// `warning` is the last one about the pod.
    pub(super) fn of_pod(
        status: &Value,
        warning: Option<&WarningEvent>,
        crash_loop: Option<&CrashLoop<'_>>,
    ) -> Self {
        let warned = |reason: &str| {
            let warning = warning.filter(|warning| warning.reason == reason);
            warning.map_or("", |warning| &warning.message)
        };

        let is_looping = |container: &Value| crash_loop.is_some_and(|found| found.container == container);

        let failed = containers(status)
            .filter(|container| container["ready"] != true || is_looping(container))
            .find_map(|container| Self::of_container(container, warned("Unhealthy"), is_looping(container)));

        if let Some(symptom) = failed {
            return symptom;
        }

        let scheduled = condition(status, "PodScheduled");
        let obstacles = text(&scheduled["message"]);
        let is_prepared = condition(status, "PodReadyToStartContainers")["status"] == "True";

        if scheduled["status"] == "False" {
            // A pod waits like this while its volume is being created, moved or restored.
            let waits_for_volume = UnschedulableReason::VolumeAffinity.is_in(obstacles);
            let kind = if waits_for_volume {
                SymptomKind::Starting
            } else {
                SymptomKind::Unschedulable
            };

            Self::new(kind, obstacles)
        } else if containers(status).any(|container| container["state"]["running"].is_object()) {
            Self::new(SymptomKind::Unready, warned("Unhealthy"))
        } else if !is_prepared
            && OF_MISSING_SOURCE
                .iter()
                .any(|words| warned("FailedMount").contains(words))
        {
            Self::new(SymptomKind::Setup, warned("FailedMount"))
        } else {
            Self::new(SymptomKind::Starting, "")
        }
    }

    fn of_container(container: &Value, of_probe: &str, is_looping: bool) -> Option<Self> {
        let waiting = &container["state"]["waiting"];
        let reason = text(&waiting["reason"]);

        if OF_PULLS.contains(&reason) {
            return Some(Self::new(SymptomKind::ImagePull, text(&container["image"])));
        }

        if !STARTING.contains(&reason) && reason != "CrashLoopBackOff" {
            return Some(Self::new(SymptomKind::Setup, text(&waiting["message"])));
        }

        // A container that has restarted long ago, and has run since, fails only its probe.
        if !is_looping && container["state"]["running"].is_object() && of_probe.starts_with("Readiness") {
            return None;
        }

        let end = last_end(container)?;

        let kind = match text(&end["reason"]) {
            "OOMKilled" => SymptomKind::OutOfMemory,
            _ => SymptomKind::Crash,
        };

        Some(Self::new(kind, &format!("{} {of_probe}", text(&end["message"]))))
    }

    pub(super) fn new(kind: SymptomKind, evidence: &str) -> Self {
        Self {
            kind,
            evidence: evidence.chars().take(EVIDENCE_CHARS_MAX).collect(),
        }
    }

    /// Whether the containers have started, so that what they read and call can be at fault.
    pub(super) fn is_of_program(&self) -> bool {
        matches!(
            self.kind,
            SymptomKind::Crash | SymptomKind::OutOfMemory | SymptomKind::Unready
        )
    }

    /// Whether a quota has no room for the pod.
    pub(super) fn is_of_quota(&self) -> bool {
        self.kind == SymptomKind::Refused && self.mentions("exceeded quota")
    }

    /// Whether fewer pods would fit.
    pub(super) fn is_of_capacity(&self) -> bool {
        let lacks_room = ["Insufficient", "Too many pods", "anti-affinity", "free ports"]
            .iter()
            .any(|words| self.mentions(words));

        self.is_of_quota() || (self.kind == SymptomKind::Unschedulable && lacks_room)
    }

    /// Whether the evidence has this name as a whole word.
    pub(super) fn mentions(&self, name: &str) -> bool {
        let is_of_name = |character: char| character.is_alphanumeric() || "-_".contains(character);

        let is_whole = |(start, _): (usize, &str)| {
            !self.evidence[..start].ends_with(is_of_name)
                && !self.evidence[start + name.len()..].starts_with(is_of_name)
        };

        !name.is_empty() && self.evidence.match_indices(name).any(is_whole)
    }

    /// The names between single quotes, as an admission policy writes its own and that of its binding.
    pub(super) fn quoted_names(&self) -> impl Iterator<Item = &str> {
        self.evidence.split('\'').skip(1).step_by(2)
    }
}
