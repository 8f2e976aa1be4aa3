//! The debug pages under `/debug/api_priority_and_fairness/`: priority levels, queues and requests as text
//! tables with upstream's columns.

use super::FlowTable;
use super::level::{LevelSnapshot, PriorityLevel, UnseatedRequest};
use super::queues::WorkEstimate;
use super::running::RequestDigest;
use jiff::Timestamp;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const LEVEL_COLUMNS: [&str; 10] = [
    "PriorityLevelName",
    "ActiveQueues",
    "IsIdle",
    "IsQuiescing",
    "WaitingRequests",
    "ExecutingRequests",
    "DispatchedRequests",
    "RejectedRequests",
    "TimedoutRequests",
    "CancelledRequests",
];

const QUEUE_COLUMNS: [&str; 9] = [
    "PriorityLevelName",
    "Index",
    "PendingRequests",
    "ExecutingRequests",
    "SeatsInUse",
    "NextDispatchR",
    "InitialSeatsSum",
    "MaxSeatsSum",
    "TotalWorkSum",
];

const REQUEST_COLUMNS: [&str; 10] = [
    "PriorityLevelName",
    "FlowSchemaName",
    "QueueIndex",
    "RequestIndexInQueue",
    "FlowDistingsher",
    "ArriveTime",
    "InitialSeats",
    "FinalSeats",
    "AdditionalLatency",
    "StartTime",
];

const DETAIL_COLUMNS: [&str; 8] = [
    "UserName",
    "Verb",
    "APIPath",
    "Namespace",
    "Name",
    "APIVersion",
    "Resource",
    "SubResource",
];

/// Minimum width of a column.
const WIDTH_MIN: usize = 8;
/// Go's zero time, for requests that have not started.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// The page `name`, or `None` if there is no such page. `details` adds columns for user and request.
pub(super) fn page(table: &FlowTable, name: &str, details: bool) -> Option<String> {
    let mut levels: Vec<&Arc<PriorityLevel>> = table.levels.iter().collect();
    levels.sort_by(|one, other| one.name.cmp(&other.name));

    let rows = match name {
        "dump_priority_levels" => {
            let rows = levels.iter().map(|level| level_row(table, level)).collect();
            with_header(&LEVEL_COLUMNS, rows)
        }
        "dump_queues" => with_header(
            &QUEUE_COLUMNS,
            levels.iter().flat_map(|level| queue_rows(level)).collect(),
        ),
        "dump_requests" => {
            let mut columns = REQUEST_COLUMNS.to_vec();
            columns.extend(DETAIL_COLUMNS.iter().filter(|_| details));

            with_header(
                &columns,
                levels
                    .iter()
                    .flat_map(|level| [request_rows(level, details), unseated_rows(level, details)])
                    .flatten()
                    .collect(),
            )
        }
        _ => return None,
    };

    Some(aligned(&rows))
}

type DumpRow = Vec<String>;

fn with_header(columns: &[&str], rows: Vec<DumpRow>) -> Vec<DumpRow> {
    std::iter::once(columns.iter().map(|name| (*name).to_owned()).collect())
        .chain(rows)
        .collect()
}

/// Joins cells to lines. Each cell but the last in a row ends with a comma and is padded to the width of its
/// column.
fn aligned(rows: &[DumpRow]) -> String {
    let columns = rows.first().map_or(0, Vec::len);

    let width = |column: usize| {
        let longest = rows
            .iter()
            .map(|row| row[column].chars().count() + 1)
            .max()
            .unwrap_or_default();

        (longest + 1).max(WIDTH_MIN)
    };

    let widths: Vec<usize> = (0..columns.saturating_sub(1)).map(width).collect();
    let mut out = String::new();

    for row in rows {
        for (cell, width) in row.iter().zip(&widths) {
            write!(out, "{:width$}", format!("{cell},")).expect("writing to a string does not fail");
        }

        out.extend(row.last().map(String::as_str));
        out.push('\n');
    }

    out
}

fn level_row(table: &FlowTable, level: &PriorityLevel) -> DumpRow {
    let of_level = table.flows.iter().filter(|flows| flows.level.name == level.name);
    let mut dispatched = 0;
    let mut executing = 0;

    for flows in of_level {
        dispatched += flows.counts.dispatched.load(Ordering::Relaxed);
        executing += flows.counts.executing.load(Ordering::Relaxed);
    }

    let view = level.limited.as_ref().map(|bounded| bounded.state().view());

    let LevelSnapshot {
        queues,
        executing,
        waiting,
        rejected,
        cancelled,
    } = view.unwrap_or_else(|| LevelSnapshot {
        queues: Vec::new(),
        executing: u32::try_from(executing).unwrap_or_default(),
        waiting: 0,
        rejected: 0,
        cancelled: 0,
    });

    let active = queues.iter().filter(|queue| !queue.waiting.is_empty()).count();
    let is_idle = executing == 0 && waiting == 0;

    vec![
        level.name.clone(),
        active.to_string(),
        is_idle.to_string(),
        // Deleted levels are removed from the table at once.
        false.to_string(),
        waiting.to_string(),
        executing.to_string(),
        dispatched.to_string(),
        rejected.to_string(),
        // Upstream counts requests that timed out in a queue as cancelled.
        0.to_string(),
        cancelled.to_string(),
    ]
}

fn queue_rows(level: &PriorityLevel) -> Vec<DumpRow> {
    let queues = level
        .limited
        .as_ref()
        .map_or(Vec::new(), |bounded| bounded.state().view().queues);

    let row = |(index, queue): (usize, super::queues::QueueView)| {
        vec![
            level.name.clone(),
            index.to_string(),
            queue.waiting.len().to_string(),
            queue.executing.to_string(),
            queue.held.to_string(),
            seat_seconds(queue.virtual_start),
            queue.sums.initial.to_string(),
            queue.sums.seats.to_string(),
            seat_seconds(queue.sums.work),
        ]
    };

    queues.into_iter().enumerate().map(row).collect()
}

fn request_rows(level: &PriorityLevel, details: bool) -> Vec<DumpRow> {
    let Some(bounded) = &level.limited else {
        return Vec::new();
    };

    let state = bounded.state();
    let mut rows = Vec::new();

    for (index, queue) in state.view().queues.into_iter().enumerate() {
        for (at, (ticket, work)) in queue.waiting.into_iter().enumerate() {
            if let Some(waiting) = state.waiting(ticket) {
                let place = [index.to_string(), at.to_string()];
                let times = (waiting.arrived, None);

                rows.push(request_row(
                    &waiting.flows,
                    &waiting.request,
                    place,
                    work,
                    times,
                    details,
                ));
            }
        }
    }

    for entry in state.running() {
        let place = [
            entry
                .seat
                .queue()
                .map_or("-1".to_owned(), |index| index.to_string()),
            "-1".to_owned(),
        ];

        let times = (entry.arrived, Some(entry.seat.started()));

        rows.push(request_row(
            &entry.flows,
            &entry.request,
            place,
            entry.seat.work(),
            times,
            details,
        ));
    }

    rows
}

fn unseated_rows(level: &PriorityLevel, details: bool) -> Vec<DumpRow> {
    let row = |entry: &UnseatedRequest| {
        let place = ["-1".to_owned(), "-1".to_owned()];
        let times = (entry.started, Some(entry.started));

        request_row(&entry.flows, &entry.request, place, entry.work, times, details)
    };

    level.unseated().iter().map(row).collect()
}

fn request_row(
    flows: &super::ActiveFlowSchema,
    RequestDigest { user, info }: &RequestDigest,
    [queue, at]: [String; 2],
    work: WorkEstimate,
    (arrived, started): (Duration, Option<Duration>),
    details: bool,
) -> DumpRow {
    let mut row = vec![
        flows.level.name.clone(),
        flows.schema.name.clone(),
        queue,
        at,
        flows.schema.distinguisher(user, info).to_owned(),
        time(arrived),
        work.initial.to_string(),
        work.last.to_string(),
        values::duration::format(work.lingers),
        started.map_or(NEVER.to_owned(), time),
    ];

    if details {
        let version = if info.group.is_empty() {
            info.version.clone()
        } else {
            format!("{}/{}", info.group, info.version)
        };

        let texts = [&user.name, &info.verb, &info.path, &info.namespace, &info.name];
        row.extend(texts.map(Clone::clone));
        row.extend([version, info.resource.clone(), info.subresource.clone()]);
    }

    row
}

fn time(since_epoch: Duration) -> String {
    let nanoseconds = i128::try_from(since_epoch.as_nanos()).unwrap_or(i128::MAX);

    Timestamp::from_nanosecond(nanoseconds)
        .unwrap_or(Timestamp::MAX)
        .to_string()
}

fn seat_seconds(work: f64) -> String {
    format!("{work:.8}ss")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_longest_cell() {
        let rows = [["Name", "Index", "Last"], ["a-long-name", "1", "x"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());

        assert_eq!(
            aligned(&rows),
            "Name,        Index,  Last\na-long-name, 1,      x\n"
        );
    }
}
