//! Sends all cases to a server: first the creates, then, after the bases are stored, the changes to them.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use json_tree::Value;
use tokio::task::JoinSet;

use crate::answer::Answer;
use crate::bases::{self, Base, Target};
use crate::case::{self, Case, CaseRequest};
use crate::peer::{ComparedServer, ServerConnection};

/// Number of parallel requests. Both servers have at least two threads.
const LINES: usize = 12;
/// How often a request is repeated if chance has decided its answer.
const RETRIES: usize = 20;

/// The id of a case and its answer.
pub type Answered = (String, Answer);

/// A base and the stored object.
struct Kept<'a> {
    base: &'a Base,
    stored: Value,
}

/// Sends all cases to a server and returns the answers in the order of the cases.
pub async fn play(peer: &ComparedServer, bases: &[Base]) -> Result<Vec<Answered>> {
    let mut line = peer.line().await?;

    for base in bases::setup()? {
        let answer = store(&mut line, &base).await?;

        if let Some(refusal) = answer
            .iter()
            .find(|answer| answer.code >= 300 && answer.code != 409)
        {
            bail!("{}: {}", base.id, refusal.message);
        }
    }

    let cases: Vec<Case<'_>> = bases.iter().flat_map(case::all).collect();

    let (later, first): (Vec<&Case<'_>>, Vec<&Case<'_>>) =
        cases.iter().partition(|case| case.act.needs_stored());

    let asks = first
        .iter()
        .filter_map(|case| Some((case.id(), case.ask(&Value::Null)?)));

    let mut answers = at_once(peer, asks.collect()).await?;

    // Upstream closes a connection that was idle for 90 seconds.
    line = peer.line().await?;
    let mut kept = Vec::new();

    for base in bases
        .iter()
        .filter(|base| matches!(base.target, Target::Collection { .. }))
    {
        for (index, answer) in store(&mut line, base).await?.into_iter().enumerate() {
            answers.push((format!("{} whole {index} -", base.id), answer));
        }

        kept.push(Kept {
            base,
            stored: Value::Null,
        });
    }

    // Servers may change an object after its creation, so the objects are read after all of them have been created.
    for kept in &mut kept {
        kept.stored = read(&mut line, kept.base).await?;
    }

    let asks = later.iter().filter_map(|case| {
        let stored = kept.iter().find(|kept| kept.base.id == case.base.id);

        Some((
            case.id(),
            case.ask(stored.map_or(&Value::Null, |kept| &kept.stored))?,
        ))
    });

    answers.extend(at_once(peer, asks.collect()).await?);
    Ok(answers)
}

/// Sends the requests over several connections.
async fn at_once(peer: &ComparedServer, asks: Vec<(String, CaseRequest)>) -> Result<Vec<Answered>> {
    let asks = Arc::new(asks);
    let mut lines = JoinSet::new();

    for index in 0..LINES {
        lines.spawn(one_line(peer.line().await?, asks.clone(), index));
    }

    let mut answers: Vec<(usize, Answer)> = Vec::new();

    while let Some(line) = lines.join_next().await {
        answers.extend(line??);
    }

    answers.sort_by_key(|(at, _)| *at);

    Ok(answers
        .into_iter()
        .map(|(at, answer)| (asks[at].0.clone(), answer))
        .collect())
}

/// Sends every request whose number modulo [`LINES`] is `index`.
async fn one_line(
    mut line: ServerConnection,
    asks: Arc<Vec<(String, CaseRequest)>>,
    index: usize,
) -> Result<Vec<(usize, Answer)>> {
    let mut answers = Vec::new();

    for at in (index..asks.len()).step_by(LINES) {
        let (id, ask) = &asks[at];
        let mut answer = line.ask(ask).await.with_context(|| id.clone())?;

        // Upstream validates the entries of a map in a random order, and we in that of their keys.
        for _ in 0..RETRIES {
            if !id.ends_with(" entry") || answer.causes.is_sorted_by_key(|[field, ..]| field) {
                break;
            }

            answer = line.ask(ask).await.with_context(|| id.clone())?;
        }

        answers.push((at, answer));
    }

    Ok(answers)
}

/// Creates a base and writes its status.
async fn store(line: &mut ServerConnection, base: &Base) -> Result<Vec<Answer>> {
    let Target::Collection { path, has_status } = &base.target else {
        return Ok(Vec::new());
    };

    let media = "application/json";
    let query = "fieldManager=fields";

    let ask = CaseRequest {
        method: "POST",
        path: format!("{path}?{query}"),
        media,
        body: base.tree.clone(),
    };

    let mut retries = RETRIES;

    loop {
        let created = line.ask(&ask).await?;

        if !*has_status {
            return Ok(vec![created]);
        }

        let mut body = read(line, base).await?;
        let has_conditions = !body["status"]["conditions"].is_null();
        body["status"] = base.tree["status"].clone();
        let path = format!("{path}/{}", base.name());

        let updated = line
            .ask(&CaseRequest {
                method: "PUT",
                path: format!("{path}/status?{query}"),
                media,
                body,
            })
            .await?;

        // Both servers write the status of a new FlowSchema. The answers are comparable only if this update is the first.
        let is_late = base.tree["kind"] == "FlowSchema" && (has_conditions || updated.code == 409);

        if !is_late || retries == 0 {
            return Ok(vec![created, updated]);
        }

        retries -= 1;

        line.ask(&CaseRequest {
            method: "DELETE",
            path,
            media,
            body: json_tree::json!({}),
        })
        .await?;
    }
}

/// Reads the stored object.
async fn read(line: &mut ServerConnection, base: &Base) -> Result<Value> {
    let Target::Collection { path, .. } = &base.target else {
        return Ok(Value::Null);
    };

    let path = format!("{path}/{}", base.name());

    let ask = CaseRequest {
        method: "GET",
        path,
        media: "application/json",
        body: Value::Null,
    };

    let answer = line.fetch(&ask).await?;

    Ok(if answer.status().is_success() {
        serde_json::from_slice(answer.body())?
    } else {
        Value::Null
    })
}
