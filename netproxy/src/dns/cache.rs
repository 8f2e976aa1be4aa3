//! Keeps the replies of other resolvers, also those that deny a name (RFC 2308).
//!
//! Upstream: `github.com/coredns/coredns/plugin/cache`.

use std::collections::HashMap;
use std::net::IpAddr;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::time::Instant;

/// How long a reply is kept at most, in seconds, as in kubeadm's CoreDNS configuration.
const TTL_MAX: u32 = 30;
/// Entries of one generation. Two generations exist, as CoreDNS has two caches of this size.
const ENTRIES_MAX: usize = 10_000;
const REPLY_BYTES_MAX: usize = 1232;

/// The name, which is compared without case, the type, and the flags that change a reply.
type ReplyKey = (Name, RecordType, [bool; 3]);

/// The newer generation replaces the older one when all replies in that have expired, so no client can displace a valid one.
#[derive(Debug, Default)]
pub struct DnsCache {
    generations: [HashMap<ReplyKey, CachedReply>; 2],
    /// When the newer generation has begun.
    began: Option<Instant>,
    /// The number of entries that each client has added to it.
    added: HashMap<IpAddr, usize>,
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
            stored.metadata.authentic_data && (query.metadata.authentic_data || key.2[0]);

        reply.answers = stored.answers;
        reply.authorities = stored.authorities;
        reply.additionals = stored.additionals;

        for record in reply
            .answers
            .iter_mut()
            .chain(&mut reply.authorities)
            .chain(&mut reply.additionals)
        {
            record.ttl = left;
        }

        Some(reply)
    }

    /// Keeps a reply if it is complete, answers the query, and says how long it is valid. A client can add entries while it has
    /// added fewer than are free.
    pub fn put(&mut self, client: IpAddr, query: &Message, bytes: &[u8]) -> Option<()> {
        let reply = Message::from_vec(bytes).ok()?;

        let is_final = matches!(
            reply.metadata.response_code,
            ResponseCode::NoError | ResponseCode::NXDomain
        );

        if !is_final
            || reply.metadata.truncation
            || reply.queries != query.queries
            || bytes.len() > REPLY_BYTES_MAX
        {
            return None;
        }

        let denial = |record: &Record| match &record.data {
            RData::SOA(soa) => Some(soa.minimum.min(record.ttl)),
            _ => None,
        };

        let ttl = reply
            .answers
            .iter()
            .map(|record| record.ttl)
            .chain(reply.authorities.iter().filter_map(denial))
            .min()?;

        if self
            .began
            .is_none_or(|began| began.elapsed().as_secs() >= TTL_MAX.into())
        {
            self.generations[1] = std::mem::take(&mut self.generations[0]);
            self.began = Some(Instant::now());
            self.added = HashMap::new();
        }

        let key = key(query)?;
        let newer = &mut self.generations[0];

        if !newer.contains_key(&key) {
            let added = self.added.get(&client).copied().unwrap_or(0);

            if added >= ENTRIES_MAX - newer.len() {
                return None;
            }

            self.added.insert(client, added + 1);
        }

        newer.insert(
            key,
            CachedReply {
                reply: bytes.into(),
                stored: Instant::now(),
                ttl: ttl.min(TTL_MAX),
            },
        );

        Some(())
    }
}
