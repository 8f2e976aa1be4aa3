//! The open connections of a listener. Anonymous and authenticated clients have separate limits, so that a client without
//! credentials can never displace one that has shown some.
//!
//! Half of the anonymous places protect their connection while it begins, so that clients which retry faster than their
//! handshakes end cannot keep each other out. In the other half a new connection displaces the oldest, so that clients
//! which never end their handshakes cannot either.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::pool::{ConnectionOwner, ConnectionPool, PoolAdmission};

/// Timers do not follow the date when it is set or the host is suspended, so an expiry is checked at this interval.
const EXPIRY_CHECK: Duration = Duration::from_secs(10);
/// Shortest time between two warnings about a full listener.
const WARNING_PAUSE: Duration = Duration::from_secs(60);
/// Time for which a protected place keeps a connection that has had no response yet: the limit for a handshake.
const PROTECTION: Duration = Duration::from_secs(10);
/// Number of anonymous connections, and of authenticated ones, that have sent a large request head. Each keeps its buffer.
const WITH_LARGE_HEAD_MAX: usize = 32;

/// The connections of one listener. Clones share them.
#[derive(Clone)]
pub struct ConnectionTracker(Arc<Mutex<Pools>>);

/// An open connection. It counts until all clones are dropped.
#[derive(Clone)]
pub struct TrackedConnection(Arc<ConnectionRegistration>);

/// A connection that does not count as open because of this value.
#[derive(Clone)]
pub struct WeakConnection(Weak<ConnectionRegistration>);

/// Marks a connection as busy with a request until it is dropped.
pub struct BusyGuard(Arc<ConnectionActivity>);

struct Pools {
    purpose: &'static str,
    anonymous: ConnectionPool<Arc<ConnectionActivity>>,
    /// Has no places if the listener does not authenticate its clients.
    protected: ConnectionPool<Arc<ConnectionActivity>>,
    /// The anonymous and the authenticated connections with a large head. They are in one of the other pools as well.
    with_large_head: [ConnectionPool<Arc<ConnectionActivity>>; 2],
    /// `None` if the listener does not authenticate its clients.
    authenticated: Option<ConnectionPool<Arc<ConnectionActivity>>>,
    accepted: u64,
    warned: Option<Instant>,
}

struct ConnectionRegistration {
    connections: ConnectionTracker,
    number: u64,
    owner: Mutex<ConnectionOwner>,
    is_authenticated: AtomicBool,
    expiry: Mutex<Option<(SystemTime, AbortOnDropHandle<()>)>>,
    activity: Arc<ConnectionActivity>,
}

/// What the pool, the socket and the requests of a connection share.
pub(crate) struct ConnectionActivity {
    opened: Instant,
    requests: AtomicUsize,
    /// Milliseconds from `opened` to the end of the latest request, plus one; zero before the first has ended.
    used_ms: AtomicU64,
    pub(crate) has_written: AtomicBool,
    pub(crate) is_closed: AtomicBool,
    pub(crate) reader: AtomicWaker,
    pub(crate) writer: AtomicWaker,
    pub(crate) closing: CancellationToken,
    /// Cancelled when the connection takes no new requests.
    pub(crate) draining: CancellationToken,
}

/// The smaller of `count_max` and one of `parts` equal parts of the files that the process may open.
pub fn share_of_files(count_max: usize, parts: usize) -> usize {
    let files = getrlimit(Resource::Nofile)
        .current
        .and_then(|files| usize::try_from(files).ok());

    count_max.min(files.unwrap_or(usize::MAX) / parts)
}

impl ConnectionTracker {
    /// For a listener that does not authenticate its clients. `purpose` names it in the log.
    pub fn public(purpose: &'static str, count_max: usize) -> Self {
        let anonymous = ConnectionPool::new(count_max);

        Self(Arc::new(Mutex::new(Pools {
            purpose,
            anonymous,
            protected: ConnectionPool::new(0),
            with_large_head: [(); 2].map(|()| ConnectionPool::new(WITH_LARGE_HEAD_MAX)),
            authenticated: None,
            accepted: 0,
            warned: None,
        })))
    }

    /// For a listener that calls [`TrackedConnection::authenticate`]. A new connection is never refused: an older anonymous one
    /// makes room, busy or not, because the new client has had no chance to show its credentials.
    pub fn authenticating(purpose: &'static str, anonymous_max: usize, authenticated_max: usize) -> Self {
        let connections = Self::public(purpose, anonymous_max.div_ceil(2));
        let mut pools = connections.0.lock();
        pools.protected = ConnectionPool::new(anonymous_max / 2);
        pools.authenticated = Some(ConnectionPool::new(authenticated_max));
        drop(pools);
        connections
    }

    /// Counts a new connection, and closes another one if the limit is reached. `None` if the new one has to be closed.
    pub fn admit(&self, from: IpAddr) -> Option<TrackedConnection> {
        let owner = ConnectionOwner::of(from);
        let activity = Arc::new(ConnectionActivity::new());
        let mut pools = self.0.lock();
        let spares_busy = pools.authenticated.is_none();
        let mut room = pools.protected.make_room(&owner, |other| other.is_beginning());
        let is_protected = !matches!(room, PoolAdmission::Refused);

        if !is_protected {
            let Pools {
                anonymous, protected, ..
            } = &mut *pools;

            room = anonymous.make_room_beside(protected, &owner, |other| spares_busy && other.is_busy());
        }

        if !pools.clear(room, &owner) {
            return None;
        }

        pools.accepted += 1;
        let number = pools.accepted;

        let pool = if is_protected {
            &mut pools.protected
        } else {
            &mut pools.anonymous
        };

        pool.insert(owner.clone(), number, activity.clone());

        Some(TrackedConnection(Arc::new(ConnectionRegistration {
            connections: self.clone(),
            number,
            owner: Mutex::new(owner),
            is_authenticated: AtomicBool::new(false),
            expiry: Mutex::default(),
            activity,
        })))
    }
}

impl Pools {
    /// Closes the connection that makes room. Returns whether there is room now.
    fn clear(&mut self, room: PoolAdmission<Arc<ConnectionActivity>>, client: &ConnectionOwner) -> bool {
        if !matches!(room, PoolAdmission::Free) && self.warned.is_none_or(|at| at.elapsed() >= WARNING_PAUSE)
        {
            self.warned = Some(Instant::now());

            tracing::warn!(
                listener = self.purpose,
                ?client,
                "too many connections, closing some"
            );
        }

        if let PoolAdmission::Evicted(other) = &room {
            other.close();
        }

        !matches!(room, PoolAdmission::Refused)
    }

    fn with_large_head(&mut self, owner: &ConnectionOwner) -> &mut ConnectionPool<Arc<ConnectionActivity>> {
        &mut self.with_large_head[usize::from(matches!(owner, ConnectionOwner::User(_)))]
    }

    /// Counts a connection among those with a large head, or closes it. An anonymous one makes room even if it is busy.
    fn add_large_head(&mut self, owner: &ConnectionOwner, number: u64, activity: Arc<ConnectionActivity>) {
        let pool = self.with_large_head(owner);
        let spares_busy = matches!(owner, ConnectionOwner::User(_));
        let room = pool.make_room(owner, |other| spares_busy && other.is_busy());

        match room {
            PoolAdmission::Refused => activity.close(),
            _ => pool.insert(owner.clone(), number, activity),
        }

        self.clear(room, owner);
    }
}

impl TrackedConnection {
    /// Counts the connection against a user from now on. Only the first call has an effect. If the limit is reached, it
    /// closes a connection of the user that has the most, which can be this one.
    pub fn authenticate(&self, user: &str) {
        let place = &*self.0;

        if place.is_authenticated.swap(true, SeqCst) {
            return;
        }

        let user = ConnectionOwner::User(user.into());
        let mut guard = place.connections.0.lock();
        let pools = &mut *guard;
        let mut owner = place.owner.lock();

        let Some(authenticated) = &mut pools.authenticated else {
            return;
        };

        let found = pools.protected.remove(&owner, place.number);

        let Some(activity) = found.or_else(|| pools.anonymous.remove(&owner, place.number)) else {
            return;
        };

        let room = authenticated.make_room(&user, |other| other.is_busy());

        match room {
            PoolAdmission::Refused => activity.close(),
            _ => authenticated.insert(user.clone(), place.number, activity),
        }

        pools.clear(room, &user);

        if let Some(activity) = pools.with_large_head(&owner).remove(&owner, place.number) {
            pools.add_large_head(&user, place.number, activity);
        }

        *owner = user;
    }

    /// Counts the connection among the few that may send large request heads. It is called once at most.
    pub(crate) fn has_large_head(&self) {
        let place = &*self.0;
        let mut pools = self.0.connections.0.lock();
        pools.add_large_head(&place.owner.lock(), place.number, place.activity.clone());
    }

    /// Closes the connection when a credential expires. The earliest time of all calls applies.
    pub fn close_at(&self, end: SystemTime) {
        let mut expiry = self.0.expiry.lock();

        if expiry.as_ref().is_some_and(|(known, _)| *known <= end) {
            return;
        }

        let activity = self.0.activity.clone();

        let waiting = tasks::spawn(async move {
            while let Ok(left) = end.duration_since(SystemTime::now()) {
                tokio::time::sleep(left.min(EXPIRY_CHECK)).await;
            }

            activity.close();
        });

        *expiry = Some((end, AbortOnDropHandle::new(waiting)));
    }

    /// Tells the client to send new requests on another connection, and closes this one after `grace` at the latest.
    pub fn drain(&self, grace: Duration) {
        self.0.activity.draining.cancel();
        self.close_at(SystemTime::now() + grace);
    }

    /// Marks the connection as busy: it is not idle, and others make room before it does.
    pub fn busy(&self) -> BusyGuard {
        self.0.activity.requests.fetch_add(1, SeqCst);
        BusyGuard(self.0.activity.clone())
    }

    /// Closes the connection now, with all its requests and with a tunnel that has taken it over.
    pub fn close(&self) {
        self.0.activity.close();
    }

    /// Returns a reference that finds the connection for as long as it is open, also after an upgrade.
    pub fn downgrade(&self) -> WeakConnection {
        WeakConnection(Arc::downgrade(&self.0))
    }

    pub(crate) fn activity(&self) -> &ConnectionActivity {
        &self.0.activity
    }
}

impl WeakConnection {
    /// Returns the connection unless it has ended.
    pub fn upgrade(&self) -> Option<TrackedConnection> {
        self.0.upgrade().map(TrackedConnection)
    }
}

impl ConnectionActivity {
    fn new() -> Self {
        Self {
            opened: Instant::now(),
            requests: AtomicUsize::new(0),
            used_ms: AtomicU64::new(0),
            has_written: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
            closing: CancellationToken::new(),
            draining: CancellationToken::new(),
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.requests.load(SeqCst) > 0
    }

    /// Whether the connection is new and has had no response.
    fn is_beginning(&self) -> bool {
        self.used().is_none() && self.opened.elapsed() < PROTECTION
    }

    /// Keeps the connection busy for the rest of its life.
    pub(crate) fn stay_busy(&self) {
        self.requests.fetch_add(1, SeqCst);
    }

    /// When the latest request ended.
    pub(crate) fn used(&self) -> Option<Instant> {
        self.used_ms
            .load(SeqCst)
            .checked_sub(1)
            .map(|used_ms| self.opened + Duration::from_millis(used_ms))
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.reader.wake();
        self.writer.wake();
        self.closing.cancel();
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let used_ms = u64::try_from(self.0.opened.elapsed().as_millis() + 1).unwrap_or(u64::MAX);
        self.0.used_ms.store(used_ms, SeqCst);
        self.0.requests.fetch_sub(1, SeqCst);
    }
}

impl Drop for ConnectionRegistration {
    fn drop(&mut self) {
        let mut pools = self.connections.0.lock();
        let owner = self.owner.lock();
        pools.protected.remove(&owner, self.number);
        pools.with_large_head(&owner).remove(&owner, self.number);

        match (&*owner, &mut pools.authenticated) {
            (ConnectionOwner::User(_), Some(authenticated)) => authenticated.remove(&owner, self.number),
            _ => pools.anonymous.remove(&owner, self.number),
        };
    }
}
