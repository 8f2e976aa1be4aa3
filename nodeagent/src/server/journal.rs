//! `/logs/?query=SERVICE`: the log of a service of the host, from the journal or else from a file in /var/log. Only
//! `enableSystemLogQuery` turns this on. It needs the same permission as the files.
//!
//! Upstream: `pkg/kubelet`.

mod query;

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio_util::io::ReaderStream;

use self::query::LogQuery;
use super::extract::RunningAgent;
use super::files::{self, PathContent};
use super::query::AgentQuery;
use super::reply::HttpRefusal;

/// Time after which a query is stopped, as upstream.
const QUERY_SECONDS_MAX: u64 = 30;
/// Queries at a time. Each one is a process outside the limits of the pods.
const QUERIES_MAX: usize = 8;
/// What a query may write ahead of its client.
const BUFFER_BYTES: usize = 64 << 10;
/// Time for a client to take the reason why its query has ended early.
const NOTICE_MAX: Duration = Duration::from_secs(5);

static RUNNING: Semaphore = Semaphore::const_new(QUERIES_MAX);

/// Answers a query, or else serves the file of the path.
pub async fn logs(
    State(agent): State<RunningAgent>,
    path: Option<Path<String>>,
    query: AgentQuery,
) -> Result<Response, HttpRefusal> {
    let path = path.map(|Path(path)| path).unwrap_or_default();
    let options = &agent.context.options;
    let root = options.logs_dir.parent().unwrap_or(&options.logs_dir).to_owned();

    if !options.kubelet.enable_system_log_query {
        return files::serve(root, path).await;
    }

    match LogQuery::parse(&path, &query)? {
        None => files::serve(root, path).await,
        Some(LogQuery::File(path)) => files::serve(root, path).await,
        Some(LogQuery::Services { names, filters }) => stream(root, names, filters),
    }
}

/// A task writes the response, so that the time limit also holds for a client that does not read.
fn stream(root: PathBuf, services: Vec<String>, filters: Vec<String>) -> Result<Response, HttpRefusal> {
    let permit = RUNNING.try_acquire().map_err(|_| {
        let message = format!("{QUERIES_MAX} queries for logs are running on this node; try again later\n");
        HttpRefusal::new(StatusCode::TOO_MANY_REQUESTS, message)
    })?;

    let (mut output, body) = tokio::io::duplex(BUFFER_BYTES);

    tasks::spawn(async move {
        let _permit = permit;
        let copying = copy(root, services, &filters, &mut output);

        let notice = match tokio::time::timeout(Duration::from_secs(QUERY_SECONDS_MAX), copying).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => format!("\nerror: cannot read the log: {error}\n"),
            Err(_) => {
                format!("\nerror: stopped after {QUERY_SECONDS_MAX} seconds; use sinceTime or tailLines\n")
            }
        };

        // The client may have left.
        let _ = tokio::time::timeout(NOTICE_MAX, output.write_all(notice.as_bytes())).await;
    });

    let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    Ok((kind, Body::from_stream(ReaderStream::new(body))).into_response())
}

async fn copy(
    root: PathBuf,
    services: Vec<String>,
    filters: &[String],
    output: &mut DuplexStream,
) -> io::Result<()> {
    let units = units().await;

    let has_entries = |name: &String| {
        units
            .lines()
            .any(|unit| unit == name || unit.strip_suffix(".service") == Some(name))
    };

    let (in_journal, in_files): (Vec<String>, Vec<String>) = services.into_iter().partition(has_entries);

    if !in_journal.is_empty() {
        copy_journal(&in_journal, filters, output).await?;
    }

    if !in_files.is_empty() && !filters.is_empty() {
        let names = in_files.join(" ");
        let notice =
            format!("\noptions present and query resolved to log files for [{names}]; omit the options\n");

        return output.write_all(notice.as_bytes()).await;
    }

    for service in in_files {
        copy_file(root.clone(), service, output).await?;
    }

    Ok(())
}

/// The units with entries in the journal, one in a line. A host without journalctl has none.
async fn units() -> String {
    let listed = journalctl().arg("--field=_SYSTEMD_UNIT").output().await;
    String::from_utf8_lossy(&listed.map(|listed| listed.stdout).unwrap_or_default()).into_owned()
}

async fn copy_journal(services: &[String], filters: &[String], output: &mut DuplexStream) -> io::Result<()> {
    let mut child = journalctl()
        .args(["--utc", "--output=short-precise"])
        .args(services.iter().map(|name| format!("--unit={name}")))
        .args(filters)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;

    let entries = child.stdout.take().expect("piped above");
    let errors = child.stderr.take().expect("piped above");
    tokio::io::copy(&mut entries.chain(errors), output).await?;

    // journalctl also fails if no entry matches, and has then printed why.
    child.wait().await?;
    Ok(())
}

fn journalctl() -> Command {
    let mut command = Command::new("journalctl");
    command.arg("--no-pager").stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Copies the first of the files that upstream tries.
async fn copy_file(root: PathBuf, service: String, output: &mut DuplexStream) -> io::Result<()> {
    let paths = [
        service.clone(),
        format!("{service}.log"),
        format!("{service}/{service}.log"),
    ];

    let search = tasks::spawn_blocking(move || {
        paths.iter().find_map(|path| match files::find(&root, path) {
            Ok(PathContent::File(file, length)) => Some((file, length)),
            Ok(PathContent::Folder(_)) | Err(_) => None,
        })
    });

    let Some((file, length)) = search.await.map_err(io::Error::other)? else {
        return output
            .write_all(format!("\nlog not found for {service}\n").as_bytes())
            .await;
    };

    tokio::io::copy(&mut tokio::fs::File::from_std(file).take(length), output).await?;
    Ok(())
}
