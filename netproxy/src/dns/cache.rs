//! Keeps the replies of other resolvers, also those that deny a name or report a failure (RFC 2308).
//!
//! Upstream: `github.com/coredns/coredns/plugin/cache`.

use std::collections::HashMap;
use std::net::IpAddr;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use tokio::time::Instant;

/// How long a reply is kept at most, in seconds, as in kubeadm's CoreDNS configuration.
const TTL_MAX: u32 = 30;
/// How long a reply is kept at least, and how long a failure is kept, as in CoreDNS.
const TTL_MIN: u32 = 5;
/// Entries of one generation. Two generations exist, as CoreDNS has two caches of this size.
const ENTRIES_MAX: usize = 10_000;
/// A larger reply counts as several entries, so a generation has at most 12 MB of replies.
const ENTRY_BYTES: usize = 1232;

/// The name, which is compared without case, the type, the class, and the flags that change a reply.
type ReplyKey = (Name, RecordType, DNSClass, [bool; 3]);

/// The newer generation replaces the older one when all replies in that have expired, so no client can displace a valid one.
#[derive(Debug, Default)]
pub struct DnsCache {
    generations: [HashMap<ReplyKey, CachedReply>; 2],
    /// When the newer generation has begun.
    began: Option<Instant>,
    /// The number of entries that each client has added to it.
    added: HashMap<IpAddr, usize>,
    /// The sum of these numbers.
    used: usize,
}

#[derive(Debug)]
struct CachedReply {
    reply: Box<[u8]>,
    stored: Instant,
    ttl: u32,
}

fn key(query: &Message) -> Option<ReplyKey> {
    let asked = query.queries.first()?;
    let wants_signatures = query.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);

    Some((
        asked.name.clone(),
        asked.query_type,
        asked.query_class,
        [
            wants_signatures,
            query.metadata.checking_disabled,
            query.metadata.recursion_desired,
        ],
    ))
}

impl DnsCache {
    pub fn count(&self) -> usize {
        self.generations.iter().map(HashMap::len).sum()
    }

    /// Returns the reply to a query, with the time that remains in its records.
    pub fn get(&self, query: &Message) -> Option<Message> {
        let key = key(query)?;

        let entry = self
            .generations
            .iter()
            .find_map(|generation| generation.get(&key))?;

        let left = entry
            .ttl
            .checked_sub(entry.stored.elapsed().as_secs().try_into().ok()?)
            .filter(|left| *left > 0)?;

        let stored = Message::from_vec(&entry.reply).ok()?;
        let mut reply = super::message::failure(query, stored.metadata.response_code);

        reply.metadata.authentic_data =
            stored.metadata.authentic_data && (query.metadata.authentic_data || key.3[0]);

        reply.answers = stored.answers;
        reply.authorities = stored.authorities;
        reply.additionals = stored.additionals;

        set_ttl(&mut reply, left);
        Some(reply)
    }

    /// Keeps a reply if it is complete, answers the query, and says how long it is valid. A client can add entries while it has
    /// added fewer than are free.
    pub fn put(&mut self, client: IpAddr, query: &Message, bytes: &[u8]) -> Option<()> {
        let reply = Message::from_vec(bytes).ok()?;

        if reply.metadata.truncation || reply.queries != query.queries {
            return None;
        }

        // An unusual query may have caused the failure, which the other clients must not get.
        if reply.metadata.response_code == ResponseCode::ServFail && !is_plain(query) {
            return None;
        }

        let ttl = lifetime(&reply)?;

        if self
            .began
            .is_none_or(|began| began.elapsed().as_secs() >= TTL_MAX.into())
        {
            self.generations[1] = std::mem::take(&mut self.generations[0]);
            self.began = Some(Instant::now());
            self.added = HashMap::new();
            self.used = 0;
        }

        let key = key(query)?;
        let newer = &mut self.generations[0];

        let replaced = newer.get(&key).map_or(0, |entry| entries_of(&entry.reply));
        let needed = entries_of(bytes).saturating_sub(replaced);

        if needed > 0 {
            let added = self.added.get(&client).copied().unwrap_or(0) + needed;

            if added > ENTRIES_MAX - self.used {
                return None;
            }

            self.added.insert(client, added);
            self.used += needed;
        }

        newer.insert(
            key,
            CachedReply {
                reply: bytes.into(),
                stored: Instant::now(),
                ttl,
            },
        );

        Some(())
    }
}

/// Gives all records of a reply the time for which the cache keeps it.
pub fn limit_ttl(reply: &mut Message) {
    let ttl = lifetime(reply).unwrap_or(TTL_MIN);
    set_ttl(reply, ttl);
}

/// The seconds for which a reply is kept. `None` for a refusal, and for a denial that does not say how long it is valid.
fn lifetime(reply: &Message) -> Option<u32> {
    let denial = |record: &Record| match &record.data {
        RData::SOA(soa) => Some(soa.minimum.min(record.ttl)),
        _ => None,
    };

    match reply.metadata.response_code {
        ResponseCode::ServFail => Some(TTL_MIN),
        ResponseCode::NoError | ResponseCode::NXDomain => {
            let answers = reply.answers.iter().map(|record| record.ttl);
            let least = answers.chain(reply.authorities.iter().filter_map(denial)).min()?;
            Some(least.clamp(TTL_MIN, TTL_MAX))
        }
        _ => None,
    }
}

fn set_ttl(reply: &mut Message, ttl: u32) {
    let sections = [&mut reply.answers, &mut reply.authorities, &mut reply.additionals];

    for record in sections.into_iter().flatten() {
        record.ttl = ttl;
    }
}

/// Whether a query has only its question, as those of the C library and of Go.
fn is_plain(query: &Message) -> bool {
    let has_options = query
        .edns
        .as_ref()
        .is_some_and(|edns| !edns.options().options.is_empty());
    !has_options && query.all_sections().next().is_none() && query.signature.is_none()
}

fn entries_of(reply: &[u8]) -> usize {
    reply.len().div_ceil(ENTRY_BYTES)
}
