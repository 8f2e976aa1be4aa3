//! *reads outlive the disk*: reads and watches continue while the disk is full or fails. Only a power cut or a stop of
//! the store may prevent an answer. With several members, reads also need a quorum; *recovers by itself* checks that
//! they are answered again.

use super::{Evidence, TraceFinding};
use crate::types::{SimCallError, SimRequest, SimResponse};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    if !evidence.is_sole() {
        return Vec::new();
    }

    let reads = evidence.timeline.calls.values().filter(|call| {
        matches!(
            call.action,
            SimRequest::Read(_) | SimRequest::List(_) | SimRequest::ListAt(..)
        )
    });

    let failed = reads
        .inspect(|_| evidence.examined())
        .filter_map(|call| match call.answer.as_ref()? {
            (index, SimResponse::Failed(why))
                if !matches!(why, SimCallError::PowerLost | SimCallError::Stopped) =>
            {
                Some((*index, format!("#{} is not answered: {why}", call.number)))
            }
            _ => None,
        });

    failed.collect()
}
