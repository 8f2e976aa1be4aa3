//! Watches: send the initial state if requested, then all changes to the selected objects. Watches of the
//! same kind share encoded events. An event is encoded only when there is room for it, and a watch whose client does not
//! read keeps only its position.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/handlers`, `k8s.io/apiserver/pkg/storage/cacher`.

mod batches;
mod compression;
mod events;
mod role;

use super::get::revision;
use super::lean;
use super::list::{ListSelection, candidates};
use super::pod_facts;
use super::propose::{linearizable, view_at_least};
use super::remaining::{SendInterruption, UnsentObjects, stored_bytes};
use super::socket;
use crate::filters::bodies::{ClientGone, PASS_BYTES_MAX, ResponseSender, WhenWoken};
use crate::filters::metrics::activity::{WatchActivity, WatchEndReason};
use crate::handlers::custom::{self, DefinitionState, conversion};
use crate::handlers::history::HistoryLimit;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::{AcceptedMedia, MediaFormat, OfferedMedia, ResponseShape};
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::options::ListOptions;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use axum::body::Body;
use events::PendingWatchEvent;
use futures::FutureExt as _;
use kinds::gates::GatedBehavior;
use mvcc::{Change, ChangeKind, Compacted, Entry, Interest, Key, Revision, View};
use raft_store::{StoreWatcher, WatchEnd};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

/// Number of objects from which on their selection for the initial state is a costly step.
const SELECTED_INLINE_MAX: usize = 5000;
/// Longest interval between bookmarks.
const BOOKMARK_SECONDS: u64 = 60;
/// A watch without `timeoutSeconds` ends after this time plus a random part of up to the same length, so that
/// clients do not reconnect at the same time.
const TIMEOUT_SECONDS_MIN: u64 = 1800;

/// Responds with a watch.
pub(super) async fn watch(context: &RequestContext, kind: &Arc<ServedKind>) -> ApiResult<ApiResponse> {
    let accepted = context.negotiate(OfferedMedia {
        table: true,
        partial: true,
        partial_list: true,
        watch: true,
    })?;

    let selection = ListSelection::new(context, kind, ListOptions::parse(&context.query, true)?)?;
    context.renderer(kind, accepted)?;
    let limit = timeout(context, selection.options.timeout_seconds);
    let silent = matches!(accepted.shape, ResponseShape::PartialList(_));
    let horizon = HistoryLimit::of(context, &selection.resource);
    let needs_role = role::is_needed(context);
    let start = start(context, &selection, &horizon).await?;
    let is_lean = context.upgrade.is_none() && lean::is_asked(context, accepted);
    let is_compressed = !is_lean && is_compressed(context, &selection.options);

    let send = |outlet: ResponseSender| {
        let stream = WatchServer {
            reported: reported(context, &outlet),
            context: context.clone(),
            kind: kind.clone(),
            accepted,
            is_lean,
            node: pod_facts::NodeReader::of(
                context,
                kind,
                selection.options.fields.required("spec.nodeName"),
            ),
            selection,
            horizon,
            needs_role,
            outlet,
            deadline: Instant::now() + limit,
            first: AtomicBool::new(true),
        };

        if !matches!(start, WatchStart::State(_)) {
            stream.release();
        }

        let sending = panics::contained("request", "watch", async move {
            // A watch with the accepted format of a partial list gets a stream without events, as in upstream.
            if silent {
                stream.wait().await
            } else {
                stream.run(start).await
            }
        });

        sending.map(drop).boxed()
    };

    let body = if is_lean {
        ResponseSender::inline(send)
    } else {
        let (outlet, receiver) = context.outlet();
        tasks::spawn(send(outlet));

        if let Some(upgrade) = &context.upgrade {
            return Ok(socket::serve(
                &context.headers,
                upgrade.clone(),
                accepted.format,
                receiver,
            ));
        }

        if is_compressed {
            compression::body(receiver)
        } else if context.has_connection() {
            batches::body(receiver)
        } else {
            Body::from_stream(ReceiverStream::new(receiver))
        }
    };

    let media = match accepted.format {
        MediaFormat::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => "application/json",
    };

    Ok(lean::marked(
        reply::stream(200, media, body, is_compressed),
        is_lean,
    ))
}

/// Only a watch that replaces a list is compressed.
fn is_compressed(context: &RequestContext, options: &ListOptions) -> bool {
    options.initial_events == Some(true)
        && options.bookmarks
        && context.accepts_gzip()
        && context.catalog.gates.enables(GatedBehavior::CompressWatchLists)
}

fn reported(context: &RequestContext, outlet: &ResponseSender) -> Arc<WatchActivity> {
    let parts = [
        &*context.info.path,
        context.query.text("labelSelector"),
        context.query.text("fieldSelector"),
    ];

    let activity = &context.server.metrics.activity;

    activity.watching(WatchActivity {
        client: activity.client(&context.user.name, context.header(http::header::USER_AGENT)),
        target: parts
            .into_iter()
            .filter(|part| !part.is_empty())
            .collect::<Vec<_>>()
            .join(" "),
        began: context.now,
        unwritten: outlet.unwritten(),
        blocked_ms: 0.into(),
    })
}

fn timeout(context: &RequestContext, requested: Option<i64>) -> Duration {
    match requested
        .and_then(|seconds| u64::try_from(seconds).ok())
        .filter(|seconds| *seconds > 0)
    {
        Some(seconds) => Duration::from_secs(seconds),
        None => {
            Duration::from_secs(TIMEOUT_SECONDS_MIN + context.server.env.random.next() % TIMEOUT_SECONDS_MIN)
        }
    }
}

/// Where a watch starts.
enum WatchStart {
    /// With all objects in a view.
    State(View),
    /// With the changes after a revision.
    After(Revision),
    /// With an error that ends the watch.
    Error(ApiError),
}

async fn start(
    context: &RequestContext,
    selection: &ListSelection,
    horizon: &HistoryLimit,
) -> ApiResult<WatchStart> {
    let options = &selection.options;

    let requested = match options.revision.as_str() {
        "" => None,
        text => Some(revision(text)?),
    };

    match (options.initial_events, requested) {
        (Some(true), None) => Ok(WatchStart::State(linearizable(context).await?)),
        (Some(true), Some(0)) => Ok(WatchStart::State(context.server.store.view())),
        (Some(true), Some(requested)) => match view_at_least(context, requested).await {
            Ok(view) => Ok(WatchStart::State(view)),
            Err(error @ ApiError::RevisionTooLarge { .. }) => Ok(WatchStart::Error(error)),
            Err(error) => Err(error),
        },
        (_, None) => Ok(WatchStart::After(linearizable(context).await?.revision())),
        (_, Some(0)) => Ok(WatchStart::After(context.server.store.view().revision())),
        (_, Some(requested)) if requested < context.server.reset_at().0 => Ok(WatchStart::Error(too_old(
            Revision(requested),
            context.server.reset_at(),
        ))),
        (_, Some(requested)) if !horizon.includes(context, &selection.resource, Revision(requested)) => {
            let store = &context.server.store;
            let oldest = Some(store.oldest()).filter(|oldest| oldest.0 > requested);

            Ok(WatchStart::Error(too_old(
                Revision(requested),
                oldest.unwrap_or_else(|| store.revision()),
            )))
        }
        (_, Some(requested)) => Ok(WatchStart::After(Revision(requested))),
    }
}

/// Why a watch sends no further event.
enum WatchStop {
    /// The client has disconnected, or the watch is over.
    Ended,
    /// There is no room for this many bytes. The watch has sent everything up to the revision, if that is known.
    Stalled { bytes: usize, after: Option<Revision> },
}

/// What interrupts the changes of a watch.
enum WatchInterrupt {
    Defined,
    Bookmark,
    End,
}

impl From<ClientGone> for WatchStop {
    fn from(_: ClientGone) -> Self {
        Self::Ended
    }
}

struct WatchServer {
    context: RequestContext,
    kind: Arc<ServedKind>,
    accepted: AcceptedMedia,
    is_lean: bool,
    selection: ListSelection,
    /// Set for a node that watches the pods of other nodes.
    node: Option<pod_facts::NodeReader>,
    horizon: HistoryLimit,
    /// Whether the watch ends when its user loses the role.
    needs_role: bool,
    outlet: ResponseSender,
    reported: Arc<WatchActivity>,
    deadline: Instant,
    /// Whether no event has been sent yet. Only the first Table has column definitions.
    first: AtomicBool,
}

impl WatchServer {
    /// Releases the seats and the memory of the initial state.
    fn release(&self) {
        self.context.keep(0).expect("there is always room for nothing");

        if let Some(seats) = &self.context.initial_seats {
            seats.release();
        }
    }

    async fn wait(&self) {
        self.release();

        tokio::select! {
            () = tokio::time::sleep_until(self.deadline) => {}
            () = self.outlet.closed() => {}
            () = self.context.server.stopping.cancelled() => {}
        }
    }

    async fn run(&self, start: WatchStart) {
        let store = self.context.server.store.clone();
        let epoch = self.context.epoch;

        let reset =
            futures::future::OptionFuture::from(epoch.map(|epoch| Box::pin(store.epoch_ended(epoch))));

        tokio::select! {
            biased;
            Some(()) = reset => {}
            _ = self.follow(start) => return,
        }

        let text = "too old resource version: the cluster has returned to a saved state".into();
        let _: Result<(), WatchStop> = self.fail(&ApiError::Expired { text, resume: None }).await;
    }

    async fn follow(&self, start: WatchStart) -> Result<(), WatchStop> {
        let after = match start {
            WatchStart::Error(error) => return self.fail(&error).await,
            WatchStart::After(revision) => revision,
            WatchStart::State(_) if self.definition().await != DefinitionState::Same => {
                return Err(WatchStop::Ended);
            }
            WatchStart::State(view) => {
                let revision = view.revision();

                // Boxed, so that the initial state does not enlarge every open watch.
                Box::pin(self.send_state(view)).await?;
                revision
            }
        };

        self.release();
        let store = self.context.server.store.clone();

        if after > store.view().revision() {
            // The revision does not exist yet: wait for it, then send the changes after it.
            let waiting = store.at_least(after);

            tokio::select! {
                arrived = waiting => drop(arrived.map_err(|_| WatchStop::Ended)?),
                () = tokio::time::sleep_until(self.deadline) => return Err(WatchStop::Ended),
                () = self.outlet.closed() => return Err(WatchStop::Ended),
                () = self.context.server.stopping.cancelled() => return Err(WatchStop::Ended),
            }
        }

        match self.watcher(after) {
            Ok(watcher) => self.send_changes_at_pace(watcher).await,
            Err(compacted) => self.fail(&too_old(after, compacted.oldest)).await,
        }
    }

    /// Sends the changes. While the client does not read, it waits without a watcher, which would keep old versions in memory.
    async fn send_changes_at_pace(&self, mut watcher: StoreWatcher) -> Result<(), WatchStop> {
        loop {
            let Err(WatchStop::Stalled { bytes, after }) = self.send_changes(&mut watcher).await else {
                return Ok(());
            };

            let after = after.unwrap_or_else(|| watcher.progress());
            drop(watcher);
            self.room_at_last(bytes).await?;

            watcher = match self.watcher(after) {
                Ok(watcher) => watcher,
                Err(_) => return self.end(WatchEnd::Lagged { resume: after }).await,
            };
        }
    }

    fn watcher(&self, after: Revision) -> Result<StoreWatcher, Compacted> {
        let interest = self.interest();

        let name = self
            .selection
            .name
            .as_ref()
            .filter(|_| matches!(interest, Interest::Resource(_)));

        let watcher = self.context.server.store.watch(interest, after)?;

        match name {
            Some(name) => watcher.named(name),
            None => Ok(watcher),
        }
    }

    /// The narrowest set of changes in the store that includes all changes for this watch.
    fn interest(&self) -> Interest {
        let resource = self.kind.stored_as.clone();
        let selection = &self.selection;

        if let (Some(name), Some(namespace)) = (&selection.name, &selection.namespace) {
            return Interest::Object(Key {
                resource,
                namespace: namespace.clone(),
                name: name.as_str().into(),
            });
        }

        if let (Some(name), false) = (&selection.name, self.kind.resource.namespaced) {
            return Interest::Object(Key {
                resource,
                namespace: "".into(),
                name: name.as_str().into(),
            });
        }

        if let Some((name, value)) = selection.attribute() {
            return Interest::Attribute {
                resource,
                name: name.into(),
                value: value.into(),
            };
        }

        match &selection.namespace {
            Some(namespace) => Interest::Namespace {
                resource,
                namespace: namespace.clone(),
            },
            None => Interest::Resource(resource),
        }
    }

    async fn send_state(&self, view: View) -> Result<(), WatchStop> {
        let revision = view.revision();

        let mut remaining = match self.initial_objects(view).await {
            Ok(remaining) => remaining,
            Err(error) => return self.fail(&error).await,
        };

        while let Some(entry) = { remaining.iter().next().cloned() } {
            let event = PendingWatchEvent {
                word: "ADDED",
                entry: &entry,
                revision: entry.revision,
                is_change: false,
            };

            let mut bytes = event.expected_bytes();

            loop {
                let room = match self
                    .wait_for(remaining.room(&self.context, &self.outlet, bytes))
                    .await?
                {
                    Ok(room) => room,
                    Err(SendInterruption::ClientGone) => return Err(WatchStop::Ended),
                    Err(SendInterruption::NoMemory(error)) => {
                        drop((remaining, entry));

                        self.context
                            .server
                            .metrics
                            .activity
                            .cut(&self.reported, WatchEndReason::Slow);

                        return self.fail(&error).await;
                    }
                };

                let Some(needed) = self.try_send(room, event).await? else {
                    break;
                };

                bytes = needed;
            }

            remaining.advance(1);
        }

        drop(remaining);
        self.release();
        let requested = self.context.query.first("sendInitialEvents").is_some();

        if self.selection.options.bookmarks
            && (requested || self.selection.options.initial_events == Some(true))
        {
            let frame = self.encoded(self.bookmark(revision, true));
            self.send_at_last(frame).await?;
        }

        Ok(())
    }

    async fn initial_objects(&self, view: View) -> ApiResult<UnsentObjects> {
        let context = &self.context;
        let selection = &self.selection;

        if !self.needs_versions() {
            let is_costly = selection.decodes()
                || context.query.has_long_selectors()
                || candidates(&view, selection, None)
                    .nth(SELECTED_INLINE_MAX)
                    .is_some();

            let select = || {
                candidates(&view, selection, None)
                    .filter(|entry| selection.matches(entry))
                    .cloned()
                    .collect()
            };

            return UnsentObjects::new(
                context,
                context.step(is_costly, select).await,
                Some(view.revision()),
                0,
            );
        }

        let entries: Vec<_> = view
            .list(&self.kind.stored_as, selection.namespace.as_deref(), None)
            .cloned()
            .collect();

        drop(view);
        context.keep(stored_bytes(&entries))?;
        let mut entries = conversion::all(&context.server, &self.kind, entries).await?;

        context
            .step(selection.decodes(), || {
                entries.retain(|entry| selection.matches(entry))
            })
            .await;

        UnsentObjects::new(context, entries, None, 0)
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

    async fn send_changes(&self, watcher: &mut StoreWatcher) -> Result<(), WatchStop> {
        let stopping = self.context.server.stopping.clone();
        let mut bookmark = tokio::time::interval(Duration::from_secs(BOOKMARK_SECONDS));
        bookmark.reset();

        // A last bookmark shortly before the end lets the client resume close to it.
        let last_bookmark = self
            .deadline
            .checked_sub(Duration::from_secs(2))
            .unwrap_or(self.deadline);

        let mut sent_last = !self.selection.options.bookmarks || last_bookmark < Instant::now();
        let mut defined = self.context.server.defined.subscribe();
        defined.mark_changed();
        let mut progress_due = watcher.progress_due();
        let has_bookmarks = self.selection.options.bookmarks;

        loop {
            let interrupt = pin!(async {
                tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(last_bookmark), if !sent_last => {
                        sent_last = true;
                        WatchInterrupt::Bookmark
                    }
                    () = tokio::time::sleep_until(self.deadline) => WatchInterrupt::End,
                    () = self.outlet.closed() => WatchInterrupt::End,
                    () = stopping.cancelled() => WatchInterrupt::End,
                    Ok(()) = defined.changed(), if self.kind.custom.is_some() => WatchInterrupt::Defined,
                    _ = bookmark.tick(), if has_bookmarks => WatchInterrupt::Bookmark,
                    Ok(()) = progress_due.changed(), if has_bookmarks => {
                        bookmark.reset();
                        WatchInterrupt::Bookmark
                    }
                }
            });

            match self.send_until(WhenWoken::new(interrupt), watcher).await? {
                WatchInterrupt::Defined => self.send_batch(Vec::new(), watcher).await?,
                WatchInterrupt::Bookmark => {
                    // The bookmark covers the changes that have caused it.
                    self.send_next(watcher.try_next(), watcher).await?;
                    self.send_bookmark(watcher.progress()).await?;
                }
                WatchInterrupt::End => return Err(WatchStop::Ended),
            }
        }
    }

    async fn send_until(
        &self,
        mut interrupt: impl Future<Output = WatchInterrupt> + Unpin,
        watcher: &mut StoreWatcher,
    ) -> Result<WatchInterrupt, WatchStop> {
        let mut rests_until = None;

        loop {
            tokio::select! {
                biased;
                interrupt = &mut interrupt => return Ok(interrupt),
                () = watcher.changed() => {}
            }

            if let Some(until) = rests_until.filter(|until| *until > Instant::now()) {
                tokio::time::sleep_until(until).await;
            }

            self.send_next(watcher.try_next(), watcher).await?;

            if self.context.has_connection() {
                rests_until = batches::rest(watcher.woken_together()).map(|rest| Instant::now() + rest);
            }
        }
    }

    async fn send_next(
        &self,
        changes: Result<Vec<Arc<Change>>, WatchEnd>,
        watcher: &mut StoreWatcher,
    ) -> Result<(), WatchStop> {
        match changes {
            Ok(changes) if changes.is_empty() => Ok(()),
            Ok(changes) => self.send_batch(changes, watcher).await,
            Err(end) => self.end(end).await,
        }
    }

    async fn definition(&self) -> DefinitionState {
        custom::state_of(&self.context.server, &self.kind).await
    }

    /// Sends changes, and ends the watch if its definition has changed or is gone.
    async fn send_batch(
        &self,
        mut changes: Vec<Arc<Change>>,
        watcher: &mut StoreWatcher,
    ) -> Result<(), WatchStop> {
        let state = self.definition().await;

        match state {
            DefinitionState::Same => {}
            // The old schema could drop fields. The client resumes and gets these changes with the new one.
            DefinitionState::Changed => return Err(WatchStop::Ended),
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
            match self.send_change(change).await {
                Err(WatchStop::Stalled { bytes, .. }) => {
                    return Err(WatchStop::Stalled {
                        bytes,
                        after: Some(Revision(change.revision.0 - 1)),
                    });
                }
                sent => sent?,
            }
        }

        if state == DefinitionState::Same {
            Ok(())
        } else {
            Err(WatchStop::Ended)
        }
    }

    async fn end(&self, end: WatchEnd) -> Result<(), WatchStop> {
        let activity = &self.context.server.metrics.activity;

        match end {
            WatchEnd::Gone { resume, oldest } => {
                activity.cut(&self.reported, WatchEndReason::Compacted);
                return self.fail(&too_old(resume, oldest)).await;
            }
            WatchEnd::Lagged { .. } => activity.cut(&self.reported, WatchEndReason::Slow),
            WatchEnd::Stopped => {}
        }

        Err(WatchStop::Ended)
    }

    async fn send_change(&self, change: &Change) -> Result<(), WatchStop> {
        if !self.selection.in_scope(change.key()) {
            return Ok(());
        }

        if !self.horizon.admits(&self.context, change) {
            return Err(WatchStop::Ended);
        }

        if self.selection.translated().is_none() {
            return self.send_known(change).await;
        }

        match self.with_fields(change).await {
            Ok(change) => self.send_known(&change).await,
            Err(error) => self.send_small(Err(error)).await,
        }
    }

    /// Sends a change whose selected fields are known.
    async fn send_known(&self, change: &Change) -> Result<(), WatchStop> {
        let is_large = stored_bytes(change.previous.iter().chain([&change.entry])) > PASS_BYTES_MAX;

        let select = || {
            let before = match &change.previous {
                Some(previous) => self.selection.matches(previous),
                None => change.kind == ChangeKind::Deleted && self.selection.matches(&change.entry),
            };

            (
                before,
                change.kind != ChangeKind::Deleted && self.selection.matches(&change.entry),
            )
        };

        let (word, shown) = match self
            .context
            .step(is_large && self.selection.decodes(), select)
            .await
        {
            (false, false) => return Ok(()),
            (false, true) => ("ADDED", &change.entry),
            (true, true) => ("MODIFIED", &change.entry),
            (true, false) => ("DELETED", change.previous.as_ref().unwrap_or(&change.entry)),
        };

        // A deletion shows a version that the user has seen. The bindings of a namespace are deleted together with its objects.
        if self.needs_role && word != "DELETED" && !role::is_held(&self.context) {
            return Err(WatchStop::Ended);
        }

        let entry = match self.needs_versions() {
            true => self.translated(shown).await,
            false => Ok(shown.clone()),
        };

        let event = match &entry {
            Ok(entry) => PendingWatchEvent {
                word,
                entry,
                revision: change.revision,
                is_change: true,
            },
            Err(error) => return self.send_small(Err(error.clone())).await,
        };

        let mut bytes = Some(event.expected_bytes());

        while let Some(expected) = bytes {
            let room = self.room(expected).await?;
            bytes = self.try_send(room, event).await?;
        }

        Ok(())
    }
}

fn too_old(requested: Revision, oldest: Revision) -> ApiError {
    ApiError::Expired {
        text: format!("too old resource version: {requested} ({oldest})"),
        resume: None,
    }
}
