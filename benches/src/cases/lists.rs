//! Measures a list of 5,000 pods in each form that clients request.

use std::time::Instant;

use anyhow::{Context as _, ensure};

use super::ServerUnderTest;
use crate::client::{EncodedRequest, LoadConnection};
use crate::load::LoadResult;
use crate::objects::{NAMESPACE, collection};
use crate::table::ResultTable;
use ::tests::meter::CpuMeter;

/// Number of lists of a row.
const LISTS: usize = 20;
const LISTS_QUICK: usize = 2;
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// Number of pages after which a list is considered endless.
const PAGES_MAX: usize = 1000;

/// Lists all pods of the load.
pub(super) async fn pods(subject: &ServerUnderTest, table: &mut ResultTable) -> anyhow::Result<()> {
    let plain = EncodedRequest::get(collection(NAMESPACE, "pods"));

    let forms = [
        ("list_pods", plain.clone()),
        (
            "list_pods_gzip",
            EncodedRequest {
                gzip: true,
                ..plain.clone()
            },
        ),
        (
            "list_pods_table",
            EncodedRequest {
                accept: TABLE,
                ..plain.clone()
            },
        ),
        (
            "list_pods_protobuf",
            EncodedRequest {
                accept: PROTOBUF,
                ..plain.clone()
            },
        ),
    ];

    let count = if subject.quick { LISTS_QUICK } else { LISTS };

    for (case, call) in forms {
        if call.accept != plain.accept {
            // The first list in a form that is not the stored one: the server converts the objects and may cache the
            // result.
            let outcome = subject.load(1, vec![call.clone()]).await?;
            table.load(&format!("{case}_first"), 1, &outcome, 1);
        }

        let outcome = subject.load(1, vec![call; count]).await?;
        row(table, case, &outcome, count);
    }

    let outcome = in_pages(subject, &plain.path, count).await?;
    row(table, "list_pods_pages_of_500", &outcome, count);
    Ok(())
}

fn row(table: &mut ResultTable, case: &str, outcome: &LoadResult, count: usize) {
    table.load(case, 1, outcome, count);
    table.note(&format!("{} bytes per list", outcome.bytes / count));
}

/// Follows `continue` to the end of the list, `count` times.
async fn in_pages(subject: &ServerUnderTest, path: &str, count: usize) -> anyhow::Result<LoadResult> {
    let mut connection = subject.target.connect().await?;
    let meter = CpuMeter::start(&subject.pids)?;
    let mut delays = Vec::new();
    let mut bytes = 0;

    for _ in 0..count {
        let sent = Instant::now();
        bytes += all_pages(&mut connection, path).await?;
        delays.push(sent.elapsed());
        subject.hand_over().await?;
    }

    let reading = subject.last_reading(&meter).await?;
    delays.sort_unstable();

    Ok(LoadResult {
        reading,
        delays,
        bytes,
    })
}

async fn all_pages(connection: &mut LoadConnection, path: &str) -> anyhow::Result<usize> {
    let mut call = EncodedRequest::get(format!("{path}?limit=500"));
    let mut bytes = 0;

    for _ in 0..PAGES_MAX {
        let answer = connection.send(&call).await?;
        bytes += answer.bytes;
        let head = String::from_utf8_lossy(&answer.head);

        let Some(token) = continue_of(&head) else {
            return Ok(bytes);
        };

        ensure!(!token.is_empty(), "an empty continue token");
        call.path = format!("{path}?limit=500&continue={token}");
    }

    Err(anyhow::anyhow!("the list has more than {PAGES_MAX} pages")).context("listing in pages")
}

/// The continue token in the metadata of a list, which precedes its items.
fn continue_of(head: &str) -> Option<&str> {
    let metadata = &head[..head.find("\"items\"").unwrap_or(head.len())];

    metadata
        .split_once("\"continue\":\"")?
        .1
        .split('"')
        .next()
        .filter(|token| !token.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_token_before_the_items() {
        assert_eq!(
            continue_of(r#"{"metadata":{"resourceVersion":"7","continue":"abc"},"items":["#),
            Some("abc")
        );

        assert_eq!(
            continue_of(r#"{"metadata":{},"items":[{"x":{"continue":"abc"}"#),
            None
        );
    }
}
