//! After the faults, every server answers, watchers catch up and rollouts complete. No server exits by itself.
//! With a witness, writes return while a server is lost.

use super::verdict::Verdict;
use crate::history::{Entry, Fact};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for entry in history {
        if let Fact::Finished(_) | Fact::Interruption = &entry.fact {
            verdict.demand(entry.is_ok(), "the cluster did not recover", &[entry]);
        }
    }
}
