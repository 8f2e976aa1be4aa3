//! The names of upstream's feature gates, the values that they have unless they are set, and the syntax of their lists.
//!
//! Upstream: `pkg/features`, `k8s.io/component-base/featuregate`.

const DEFAULTS: &str = include_str!("gates.txt");

/// The value of a gate that is not set, without the preview. `None` if neither the served nor the next release has the gate.
pub fn default(gate: &str) -> Option<bool> {
    state(gate).map(|state| matches!(state, "on" | "next-on"))
}

/// Whether upstream's programs of the served release know a gate. They do not start with any other.
pub fn is_released(gate: &str) -> bool {
    matches!(state(gate), Some("on" | "off"))
}

/// Whether a list such as `A=true,B=false` only repeats defaults.
pub fn are_defaults(list: &str) -> bool {
    entries(list).all(|(gate, value)| switch(value).is_some_and(|value| default(gate) == Some(value)))
}

/// The names and the values of a list. An entry without `=` has an empty value.
pub fn entries(list: &str) -> impl Iterator<Item = (&str, &str)> {
    let entries = list.split(',').map(str::trim).filter(|entry| !entry.is_empty());

    entries.map(|entry| {
        let (gate, value) = entry.split_once('=').unwrap_or((entry, ""));
        (gate.trim().trim_start_matches("kube:"), value.trim())
    })
}

/// A Boolean as Go writes it.
pub fn switch(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// The first word of the line that has a gate.
fn state(gate: &str) -> Option<&'static str> {
    let mut lines = DEFAULTS
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(' '));

    lines
        .find(|(_, names)| names.split(' ').any(|name| name == gate))
        .map(|(state, _)| state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_defaults_is_recognized() {
        for (list, expected) in [
            ("SidecarContainers=true, kube:MemoryQoS = False,", true),
            ("EtcdRangeStream=1,H2CContainerProbe=false,AllAlpha=false", true),
            ("SidecarContainers=true,MemoryQoS=true", false),
            ("SidecarContainers", false),
            ("Missing=false", false),
            ("Missing=perhaps", false),
        ] {
            assert_eq!(are_defaults(list), expected, "{list}");
        }
    }
}
