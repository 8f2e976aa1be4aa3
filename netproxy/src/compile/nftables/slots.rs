//! Selects a backend with rules that are the same for all Services.
//!
//! The backends of a frontend are the values of a map at the slots 0, 1, 2 and so on. A set for each power of two says how
//! many slots a frontend has at most. The chain for that size draws a slot, and draws again if it is empty.

use std::fmt::Write as _;
use std::net::SocketAddr;

use super::element::{NftElement, NftField};

/// Highest number of backends. A frontend with more gets its own chains.
pub const SLOTS_MAX: usize = 4096;
/// More than half of the slots are filled, so fewer than 1 of 256 connections miss with all draws. They go to the first half.
const DRAWS: usize = 8;

/// Returns the sets, the map and the chains for frontends that `key` identifies. Packets enter at `select-KIND`.
pub fn definitions(ip: &str, kind: &str, key: &str) -> String {
    let mut text =
        format!("  map {kind}-backends {{ typeof meta random . {key} : {ip} daddr . th dport; }}\n");

    // The slot is the first part of the key. Elsewhere it needs parentheses, which `nft list` omits, so that a saved ruleset
    // could not be loaded.
    let draw = |slots: usize| {
        let mask = slots - 1;
        format!("    dnat {ip} addr . port to meta random and {mask} . {key} map @{kind}-backends\n")
    };

    let mut select = String::new();

    for slots in (0..=SLOTS_MAX.ilog2()).map(|power| 1_usize << power) {
        let draws = if slots <= 2 {
            draw(slots)
        } else {
            draw(slots).repeat(DRAWS) + &draw(slots / 2)
        };

        let _ = writeln!(
            text,
            "  set {kind}-up-to-{slots} {{ typeof {key}; }}\n  chain {kind}-draw-{slots} {{\n{draws}  }}"
        );

        let _ = writeln!(select, "    {key} @{kind}-up-to-{slots} goto {kind}-draw-{slots}");
    }

    format!("{text}  chain select-{kind} {{\n{select}  }}\n")
}

/// Returns the elements that send the packets of one frontend to `backends`.
pub fn elements(kind: &str, key: &[NftField], backends: &[SocketAddr]) -> Vec<NftElement> {
    assert!(
        (1..=SLOTS_MAX).contains(&backends.len()),
        "a chain exists for this number of backends"
    );

    let size = NftElement::of(
        format!("{kind}-up-to-{}", backends.len().next_power_of_two()),
        key,
    );

    let slots = backends.iter().zip(0..).map(|(backend, slot)| NftElement {
        set: format!("{kind}-backends").into(),
        key: [&[NftField::Slot(slot)], key].concat(),
        value: vec![NftField::Address(backend.ip()), NftField::Port(backend.port())],
    });

    slots.chain([size]).collect()
}
