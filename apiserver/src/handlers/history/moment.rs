//! A point in the history, as a parameter names it.

use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use jiff::Timestamp;
use mvcc::Revision;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HistoryPoint {
    Now,
    Time(Timestamp),
    Revision(Revision),
}

impl HistoryPoint {
    /// Reads a parameter, if the request has it.
    pub(crate) fn of(context: &RequestContext, parameter: &str) -> ApiResult<Option<Self>> {
        let Some(text) = context.query.first(parameter) else {
            return Ok(None);
        };

        // A plus sign that a client has not escaped arrives as a space.
        let time = text.replace(' ', "+").parse().ok().map(Self::Time);

        let revision = || {
            text.strip_prefix("rev:")?
                .parse()
                .ok()
                .map(Revision)
                .map(Self::Revision)
        };

        let found = time.or_else(revision).or((text == "latest").then_some(Self::Now));

        found.map(Some).ok_or_else(|| {
            ApiError::BadRequest(format!(
                "the parameter {parameter} must be a time such as 2026-11-22T11:57:00Z, rev:NUMBER or latest"
            ))
        })
    }
}
