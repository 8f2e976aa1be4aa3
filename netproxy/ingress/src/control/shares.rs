//! Limits the memory that the configurations of one namespace take on every node. They are stored in another namespace, where no
//! ResourceQuota counts them, and they can be a thousand times as large as their objects.

use std::collections::{BTreeMap, BTreeSet};

use values::patterns::PatternSyntax;

use super::budget::{ConfigBudget, TOO_LARGE};
use super::context::PlanContext;
use super::plan::PlanProblem;
use crate::config::{CompiledConfig, RouteMatch};

/// The limit of a namespace. One object at all of its own limits fits.
const BYTES_MAX: usize = 128 << 20;
/// The part of each configuration that does not count, so that the number of ordinary objects is not limited.
const FREE_BYTES: usize = 32 << 10;
/// A node keeps the Secret and the decoded rules, and a leader keeps the Secret twice more.
const COPIES: usize = 5;
const MATCH_BYTES: usize = 150;
/// The most that a pattern keeps besides its program.
const AUTOMATON_BYTES: usize = 48 << 10;

/// The weights of the configurations that have one.
#[derive(Default)]
pub struct ConfigShares {
    /// By the name of the configuration, with its namespace.
    of_config: BTreeMap<String, (String, usize)>,
    of_namespace: BTreeMap<String, usize>,
}

impl ConfigShares {
    pub fn set(&mut self, name: &str, config: Option<&CompiledConfig>) {
        if let Some((namespace, weight)) = self.of_config.remove(name) {
            let left = self.of_namespace.remove(&namespace).unwrap_or(0) - weight;
            self.of_namespace.extend((left > 0).then_some((namespace, left)));
        }

        if let Some(config) = config.filter(|config| config.weight > 0) {
            let weight = config.weight.min(BYTES_MAX);

            *self
                .of_namespace
                .entry(config.namespace().to_owned())
                .or_default() += weight;

            self.of_config
                .insert(name.to_owned(), (config.namespace().to_owned(), weight));
        }
    }

    /// The weight that the configuration with this name can have beside the others of its namespace.
    pub fn left_for(&self, name: &str, namespace: &str) -> usize {
        let own = self.of_config.get(name).map_or(0, |(_, weight)| *weight);
        (BYTES_MAX + own).saturating_sub(self.of_namespace.get(namespace).copied().unwrap_or(0))
    }
}

/// Weighs a configuration. One that is no heavier than the stored one is always admitted, so an upgrade removes no rule.
pub fn admitted(context: &PlanContext<'_>, config: CompiledConfig) -> Result<CompiledConfig, PlanProblem> {
    let weight = weight_of(&config);

    let stored = || {
        Some(weight_of(&CompiledConfig {
            weight: 0,
            ..CompiledConfig::decode(context.stored.as_ref()?)?
        }))
    };

    if weight <= context.weight_max || stored().is_some_and(|stored| weight <= stored) {
        // The field itself must fit into the Secret too.
        return ConfigBudget::default().take(CompiledConfig { weight, ..config });
    }

    context.lacks_room.set(true);

    let why = format!(
        "the rules, patterns and certificates of this namespace would take more than {} MiB on each node; remove or simplify other objects of the namespace",
        BYTES_MAX >> 20
    );

    Err((TOO_LARGE, why))
}

fn weight_of(config: &CompiledConfig) -> usize {
    let mut sources = BTreeSet::new();

    for route in &config.routes {
        sources.extend(route.client_auth.iter().flat_map(|auth| &auth.subject));

        for rule in &route.rules {
            sources.extend(rule.matches.iter().flat_map(RouteMatch::patterns));
            sources.extend(rule.canary.iter().flat_map(|canary| &canary.header_pattern));
        }
    }

    let patterns: usize = sources
        .into_iter()
        .filter_map(|source| pattern_bytes(source))
        .sum();

    let json = serde_json::to_vec(config).expect("plain data").len();
    (json * COPIES + config.matches() * MATCH_BYTES + patterns).saturating_sub(FREE_BYTES)
}

/// The size of a pattern includes the parser, which takes half a megabyte for `[^/]` and keeps nothing of it.
fn pattern_bytes(source: &str) -> Option<usize> {
    let bytes = values::patterns::compile(source).ok()?.bytes;

    if bytes <= AUTOMATON_BYTES {
        return Some(bytes);
    }

    Some(bytes.min(PatternSyntax::Rust.compile_plain(source).0.ok()?.bytes + AUTOMATON_BYTES))
}
