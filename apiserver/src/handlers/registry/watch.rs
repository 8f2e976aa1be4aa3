//! Watches: send the initial state if requested, then all changes to the selected objects. Watches of the
//! same kind share encoded events.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/handlers`, `k8s.io/apiserver/pkg/storage/cacher`.

use super::get::revision;
use super::list::{Selection, candidates};
use super::pod_facts;
use super::propose::{linearizable, view_at_least};
use super::socket;
use crate::filters::metrics::activity::{CutReason, Watch};
use crate::handlers::custom::{self, DefinitionState, conversion};
use crate::handlers::history::Horizon;
use crate::resources::catalog::Kind;
use crate::resources::clock;
use crate::resources::encoding::frames::{FrameKey, TableFrame};
use crate::resources::encoding::negotiate::{Accepted, Format, Offer, Shape};
use crate::resources::encoding::reply::Reply;
use crate::resources::request::options::ListOptions;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::Content;
use crate::state::context::Context;
use axum::body::Body;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use mvcc::{Change, ChangeKind, Entry, Interest, Key, Revision, View};
use raft_store::{WatchEnd, Watcher};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

/// Number of events buffered for a slow client. The store ends the watch of a client that falls behind long
/// before this uses much memory.
const FRAMES_MAX: usize = 64;
/// An event waits until one place of the buffer is free for each this many of its bytes. So a client that does not read holds at most
/// 2 MiB and one large event.
const PLACE_BYTES: usize = 1024;
/// Longest interval between bookmarks.
const BOOKMARK_SECONDS: u64 = 60;
/// A watch without `timeoutSeconds` ends after this time plus a random part of up to the same length, so that
/// clients do not reconnect at the same time.
const TIMEOUT_SECONDS_MIN: u64 = 1800;

/// Responds with a watch.
pub(super) async fn watch(context: &Context, kind: &Arc<Kind>) -> ApiResult<Reply> {
    let accepted =
        context.negotiate(Offer { table: true, partial: true, partial_list: true, watch: true })?;
    let selection = Selection::new(context, kind, ListOptions::parse(&context.query, true)?)?;
    context.renderer(kind, accepted)?;
    let limit = timeout(context, selection.options.timeout_seconds);
    let silent = matches!(accepted.shape, Shape::PartialList(_));
    let horizon = Horizon::of(context, &selection.resource);
    let start = start(context, &selection, &horizon).await?;
    let (sender, receiver) = mpsc::channel(FRAMES_MAX);
    let stream = Stream {
        reported: reported(context, &sender),
        context: context.clone(),
        kind: kind.clone(),
        accepted,
        node: pod_facts::NodeReader::of(context, kind, selection.options.fields.required("spec.nodeName")),
        selection,
        horizon,
        sender,
        deadline: Instant::now() + limit,
        first: true,
    };
    tokio::spawn(panics::contained("request", "watch", async move {
        // A watch with the accepted format of a partial list gets a stream without events, as in upstream.
        if silent { stream.wait().await } else { stream.run(start).await }
    }));
    if let Some(upgrade) = &context.upgrade {
        return Ok(socket::serve(&context.headers, upgrade.clone(), accepted.format, receiver));
    }
    let mut reply = Reply::new(Body::from_stream(ReceiverStream::new(receiver)));
    let media = match accepted.format {
        Format::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => "application/json",
    };
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    Ok(reply)
}

fn reported(context: &Context, sender: &mpsc::Sender<Result<Bytes, std::convert::Infallible>>) -> Arc<Watch> {
    let parts =
        [&*context.info.path, context.query.text("labelSelector"), context.query.text("fieldSelector")];
    let activity = &context.server.metrics.activity;
    activity.watching(Watch {
        client: activity.client(&context.user.name, context.header(http::header::USER_AGENT)),
        target: parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" "),
        began: context.now,
        queue: sender.downgrade(),
        event_bytes: 0.into(),
        blocked_ms: 0.into(),
    })
}

fn timeout(context: &Context, requested: Option<i64>) -> Duration {
    match requested.and_then(|seconds| u64::try_from(seconds).ok()).filter(|seconds| *seconds > 0) {
        Some(seconds) => Duration::from_secs(seconds),
        None => Duration::from_secs(
            TIMEOUT_SECONDS_MIN + context.server.seams.random.next() % TIMEOUT_SECONDS_MIN,
        ),
    }
}

/// Where a watch starts.
enum Start {
    /// With all objects in a view.
    State(View),
    /// With the changes after a revision.
    After(Revision),
    /// With an error that ends the watch.
    Error(ApiError),
}

async fn start(context: &Context, selection: &Selection, horizon: &Horizon) -> ApiResult<Start> {
    let options = &selection.options;
    let requested = match options.revision.as_str() {
        "" => None,
        text => Some(revision(text)?),
    };
    match (options.initial_events, requested) {
        (Some(true), None) => Ok(Start::State(linearizable(context).await?)),
        (Some(true), Some(0)) => Ok(Start::State(context.server.store.view())),
        (Some(true), Some(requested)) => match view_at_least(context, requested).await {
            Ok(view) => Ok(Start::State(view)),
            Err(error @ ApiError::RevisionTooLarge { .. }) => Ok(Start::Error(error)),
            Err(error) => Err(error),
        },
        (_, None) => Ok(Start::After(linearizable(context).await?.revision())),
        (_, Some(0)) => Ok(Start::After(context.server.store.view().revision())),
        (_, Some(requested)) if !horizon.includes(context, Revision(requested)) => {
            let store = &context.server.store;
            let oldest = Some(store.oldest()).filter(|oldest| oldest.0 > requested);
            Ok(Start::Error(too_old(Revision(requested), oldest.unwrap_or_else(|| store.revision()))))
        }
        (_, Some(requested)) => Ok(Start::After(Revision(requested))),
    }
}

/// The client disconnected or the watch timed out.
struct WatchEnded;

struct Stream {
    context: Context,
    kind: Arc<Kind>,
    accepted: Accepted,
    selection: Selection,
    /// Set for a node that watches the pods of other nodes.
    node: Option<pod_facts::NodeReader>,
    horizon: Horizon,
    sender: mpsc::Sender<Result<Bytes, std::convert::Infallible>>,
    reported: Arc<Watch>,
    deadline: Instant,
    /// Whether no event has been sent yet. Only the first Table has column definitions.
    first: bool,
}

impl Stream {
    /// Releases the API priority and fairness seats after the initial state is sent.
    fn release_seats(&self) {
        if let Some(seats) = &self.context.initial_seats {
            seats.release();
        }
    }

    async fn wait(self) {
        self.release_seats();
        tokio::select! {
            () = tokio::time::sleep_until(self.deadline) => {}
            () = self.sender.closed() => {}
            () = self.context.server.stopping.cancelled() => {}
        }
    }

    async fn run(mut self, start: Start) {
        let _: Result<(), WatchEnded> = self.follow(start).await;
    }

    async fn follow(&mut self, start: Start) -> Result<(), WatchEnded> {
        let after = match start {
            Start::Error(error) => return self.fail(&error).await,
            Start::After(revision) => revision,
            Start::State(_) if self.definition().await != DefinitionState::Same => return Err(WatchEnded),
            Start::State(view) => {
                self.send_state(&view).await?;
                view.revision()
            }
        };
        self.release_seats();
        let store = self.context.server.store.clone();
        if after > store.view().revision() {
            // The revision does not exist yet: wait for it, then send the changes after it.
            let waiting = store.at_least(after);
            tokio::select! {
                arrived = waiting => drop(arrived.map_err(|_| WatchEnded)?),
                () = tokio::time::sleep_until(self.deadline) => return Err(WatchEnded),
                () = self.sender.closed() => return Err(WatchEnded),
                () = self.context.server.stopping.cancelled() => return Err(WatchEnded),
            }
        }
        match store.watch(self.interest(), after) {
            Ok(watcher) => self.send_changes(watcher).await,
            Err(compacted) => self.fail(&too_old(after, compacted.oldest)).await,
        }
    }

    /// The narrowest set of changes in the store that includes all changes for this watch.
    fn interest(&self) -> Interest {
        let (resource, selection) = (self.kind.stored_as.clone(), &self.selection);
        if let (Some(name), Some(namespace)) = (&selection.name, &selection.namespace) {
            return Interest::Object(Key {
                resource,
                namespace: namespace.clone(),
                name: name.as_str().into(),
            });
        }
        if let (Some(name), false) = (&selection.name, self.kind.resource.namespaced) {
            return Interest::Object(Key { resource, namespace: "".into(), name: name.as_str().into() });
        }
        if let Some((name, value)) = selection.attribute() {
            return Interest::Attribute { resource, name: name.into(), value: value.into() };
        }
        match &selection.namespace {
            Some(namespace) => Interest::Namespace { resource, namespace: namespace.clone() },
            None => Interest::Resource(resource),
        }
    }

    async fn send_state(&mut self, view: &View) -> Result<(), WatchEnded> {
        let namespace = self.selection.namespace.clone();
        if self.needs_versions() {
            let entries = view.list(&self.kind.stored_as, namespace.as_deref(), None).cloned().collect();
            match Box::pin(conversion::all(&self.context.server, &self.kind, entries)).await {
                Ok(entries) => self.send_all(entries.iter()).await?,
                Err(error) => return self.fail(&error).await,
            }
        } else {
            self.send_all(candidates(view, &self.selection, None)).await?;
        }
        let requested = self.context.query.first("sendInitialEvents").is_some();
        if self.selection.options.bookmarks
            && (requested || self.selection.options.initial_events == Some(true))
        {
            self.send_bookmark(view.revision(), true).await?;
        }
        Ok(())
    }

    async fn send_all(&mut self, entries: impl Iterator<Item = &Arc<Entry>>) -> Result<(), WatchEnded> {
        for entry in entries {
            if self.selection.matches(entry) {
                let frame = self.frame("ADDED", entry, entry.revision, false);
                self.send(frame).await?;
            }
        }
        Ok(())
    }

    /// Whether a conversion webhook has to be asked about the objects. Their metadata is shown as it is stored.
    fn needs_versions(&self) -> bool {
        self.kind.translation.is_some()
            && (!self.accepted.shape.is_metadata() || self.selection.translated().is_some())
    }

    /// A stored object in the version of the watch.
    async fn translated(&self, entry: &Arc<Entry>) -> ApiResult<Arc<Entry>> {
        // Boxed, so that the call of a webhook does not enlarge every open watch.
        Box::pin(conversion::shared(&self.context.server, &self.kind, entry)).await
    }

    /// The change with the values of the selected fields.
    async fn with_fields(&self, change: &Change) -> ApiResult<Change> {
        let mut change = change.clone();
        change.entry = self.translated(&change.entry).await?;
        if let Some(previous) = &mut change.previous {
            *previous = self.translated(previous).await?;
        }
        Ok(change)
    }

    async fn send_changes(&mut self, mut watcher: Watcher) -> Result<(), WatchEnded> {
        let stopping = self.context.server.stopping.clone();
        let mut bookmark = tokio::time::interval(Duration::from_secs(BOOKMARK_SECONDS));
        bookmark.reset();
        // A last bookmark shortly before the end lets the client resume close to it.
        let last_bookmark = self.deadline.checked_sub(Duration::from_secs(2)).unwrap_or(self.deadline);
        let mut sent_last = !self.selection.options.bookmarks || last_bookmark < Instant::now();
        let mut defined = self.context.server.defined.subscribe();
        defined.mark_changed();
        let mut progress_due = watcher.progress_due();
        loop {
            tokio::select! {
                changes = watcher.next() => match changes {
                    Ok(changes) => self.send_batch(changes, &mut watcher).await?,
                    Err(end) => return self.end(end).await,
                },
                Ok(()) = defined.changed(), if self.kind.custom.is_some() => self.send_batch(Vec::new(), &mut watcher).await?,
                Ok(()) = progress_due.changed(), if self.selection.options.bookmarks => bookmark.reset_immediately(),
                _ = bookmark.tick(), if self.selection.options.bookmarks => self.send_bookmark(watcher.progress(), false).await?,
                () = tokio::time::sleep_until(last_bookmark), if !sent_last => {
                    sent_last = true;
                    self.send_bookmark(watcher.progress(), false).await?;
                }
                () = tokio::time::sleep_until(self.deadline) => return Err(WatchEnded),
                () = self.sender.closed() => return Err(WatchEnded),
                () = stopping.cancelled() => return Err(WatchEnded),
            }
        }
    }

    async fn definition(&self) -> DefinitionState {
        custom::state_of(&self.context.server, &self.kind).await
    }

    /// Sends changes, and ends the watch if its definition has changed or is gone.
    async fn send_batch(
        &mut self,
        mut changes: Vec<Arc<Change>>,
        watcher: &mut Watcher,
    ) -> Result<(), WatchEnded> {
        let state = self.definition().await;
        match state {
            DefinitionState::Same => {}
            // The old schema could drop fields. The client resumes and gets these changes with the new one.
            DefinitionState::Changed => return Err(WatchEnded),
            // The client cannot resume, so it gets the last deletions now.
            DefinitionState::Unserved => {
                let last = self.context.server.store.view().revision();
                while watcher.progress() < last {
                    match watcher.try_next() {
                        Ok(more) if !more.is_empty() => changes.extend(more),
                        _ => break,
                    }
                }
            }
        }
        for change in &changes {
            self.send_change(change).await?;
        }
        if state == DefinitionState::Same { Ok(()) } else { Err(WatchEnded) }
    }

    async fn end(&mut self, end: WatchEnd) -> Result<(), WatchEnded> {
        let activity = &self.context.server.metrics.activity;
        match end {
            WatchEnd::Gone { resume, oldest } => {
                activity.cut(&self.reported, CutReason::Compacted);
                return self.fail(&too_old(resume, oldest)).await;
            }
            WatchEnd::Lagged { .. } => activity.cut(&self.reported, CutReason::Slow),
            WatchEnd::Stopped => {}
        }
        Err(WatchEnded)
    }

    async fn send_change(&mut self, change: &Change) -> Result<(), WatchEnded> {
        if !self.selection.in_scope(change.key()) {
            return Ok(());
        }
        if !self.horizon.admits(&self.context, change) {
            return Err(WatchEnded);
        }
        if self.selection.translated().is_none() {
            return self.send_known(change).await;
        }
        match self.with_fields(change).await {
            Ok(change) => self.send_known(&change).await,
            Err(error) => self.send(Err(error)).await,
        }
    }

    /// Sends a change whose selected fields are known.
    async fn send_known(&mut self, change: &Change) -> Result<(), WatchEnded> {
        let now = change.kind != ChangeKind::Deleted && self.selection.matches(&change.entry);
        let before = match &change.previous {
            Some(previous) => self.selection.matches(previous),
            None => change.kind == ChangeKind::Deleted && self.selection.matches(&change.entry),
        };
        let (word, shown) = match (before, now) {
            (false, false) => return Ok(()),
            (false, true) => ("ADDED", &change.entry),
            (true, true) => ("MODIFIED", &change.entry),
            (true, false) => ("DELETED", change.previous.as_ref().unwrap_or(&change.entry)),
        };
        let frame = if self.needs_versions() {
            let translated = self.translated(shown).await;
            translated.and_then(|shown| self.frame(word, &shown, change.revision, true))
        } else {
            self.frame(word, shown, change.revision, true)
        };
        self.send(frame).await
    }

    /// Encodes an event. Events for changes are cached and shared with other watches; those of the initial
    /// state are not.
    fn frame(
        &self,
        word: &'static str,
        entry: &Arc<Entry>,
        revision: Revision,
        shared: bool,
    ) -> ApiResult<Bytes> {
        let mut renderer = self.context.renderer(&self.kind, self.accepted)?;
        // A watch lasts long: ages in tables refer to the time of the event.
        renderer.now = clock::now(&self.context.server.seams);
        let is_reduced = self.node.as_ref().is_some_and(|node| node.hides(entry));
        let make = || match is_reduced {
            true => {
                renderer.event(word, Content::Tree(&pod_facts::of(renderer, entry, revision)?), self.first)
            }
            false => renderer.event(word, Content::Entry(entry, revision), self.first),
        };
        if !shared {
            return make();
        }
        let table = matches!(self.accepted.shape, Shape::Table(_)).then(|| TableFrame {
            first: self.first,
            include: renderer.include,
            second: renderer.now.as_second(),
        });
        let (kind, accepted) = (self.kind.id, self.accepted);
        let key = FrameKey { revision: revision.0, word, kind, accepted, table, is_reduced };
        self.context.server.frames.get(revision.0, key, make)
    }

    async fn send_bookmark(&mut self, revision: Revision, initial_end: bool) -> Result<(), WatchEnded> {
        let frame = self
            .context
            .renderer(&self.kind, self.accepted)
            .and_then(|renderer| renderer.bookmark(revision, initial_end, self.first));
        self.send(frame).await
    }

    async fn fail(&mut self, error: &ApiError) -> Result<(), WatchEnded> {
        let frame = crate::resources::encoding::render::error_event(error, self.accepted);
        self.send(Ok(frame)).await?;
        Err(WatchEnded)
    }

    async fn send(&mut self, frame: ApiResult<Bytes>) -> Result<(), WatchEnded> {
        let frame = match frame {
            Ok(frame) => frame,
            Err(error) => crate::resources::encoding::render::error_event(&error, self.accepted),
        };
        self.first = false;
        self.reported.event_bytes.store(frame.len() as u64, Relaxed);
        let places = (1 + frame.len() / PLACE_BYTES).min(FRAMES_MAX);
        if self.sender.capacity() < places {
            self.reported.blocked_ms.store(clock::now(&self.context.server.seams).as_millisecond(), Relaxed);
        }
        let sent = tokio::select! {
            room = self.sender.reserve_many(places) => {
                room.ok().and_then(|mut room| room.next()).map(|place| place.send(Ok(frame))).ok_or(WatchEnded)
            }
            () = tokio::time::sleep_until(self.deadline) => Err(WatchEnded),
        };
        self.reported.blocked_ms.store(0, Relaxed);
        sent
    }
}

fn too_old(requested: Revision, oldest: Revision) -> ApiError {
    ApiError::Expired { text: format!("too old resource version: {requested} ({oldest})"), resume: None }
}
