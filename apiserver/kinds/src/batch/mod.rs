//! Kinds of the batch group. [`spec`] contains the rules for the spec of a Job, which CronJobs contain as a
//! template. [`status`] contains the rules for status updates.
//!
//! Upstream: `pkg/registry/batch`, `pkg/apis/batch`.

mod cronjob;
pub(crate) mod indexes;
mod job;
mod policies;
mod spec;
mod status;
mod update;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&cronjob::CronJobStrategy, &job::JobStrategy]
}

#[cfg(test)]
mod tests;
