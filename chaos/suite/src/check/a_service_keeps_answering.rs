//! During rolling updates, every request to a Service is answered through some node.

use super::verdict::Verdict;
use crate::history::{Entry, Fact, Outcome};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for entry in history {
        if let Fact::Visit { .. } = &entry.fact {
            verdict.demand(entry.outcome != Outcome::Failed, "no node led to a pod", &[entry]);
        }
    }
}
