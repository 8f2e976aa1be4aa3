//! Decodes DNS queries and encodes the replies.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::zone::{DnsZone, QueryType, RecordData, ZoneAnswer};

/// The time to live of all records in seconds, as in kubeadm's CoreDNS configuration.
const TTL: u32 = 30;
/// Maximum size of a UDP reply without EDNS (RFC 1035). With EDNS, the maximum is [`EDNS_MAX`].
const PLAIN_MAX: usize = 512;
/// Maximum size of a UDP reply with EDNS, which avoids IP fragmentation on all common links.
const EDNS_MAX: u16 = 1232;
/// Maximum number of aliases in a reply. An ExternalName Service can name another one, and they can form a circle.
const ALIASES_MAX: usize = 8;
/// More records than a datagram holds.
const DATAGRAM_RECORDS_MAX: usize = 100;

/// The result of answering a query from the zone.
pub enum QueryOutcome {
    /// The encoded reply.
    Reply(Vec<u8>),
    /// The name is outside the zone. The query has to be forwarded to the machine's resolvers.
    Forward(Message),
    /// The name is an alias of a name outside the zone, whose addresses belong into the reply.
    Alias(Box<AliasReply>),
    /// The packet is not a valid query and gets no reply.
    Ignore,
}

/// A reply that ends with an alias of a name outside the zone.
pub struct AliasReply {
    query: Message,
    reply: Message,
    target: Name,
}

impl AliasReply {
    /// Returns the query for the records of the target.
    pub fn lookup(&self) -> Option<Vec<u8>> {
        let mut lookup = Message::new(self.query.metadata.id, MessageType::Query, OpCode::Query);
        lookup.metadata.recursion_desired = true;

        lookup.add_query(Query::query(
            self.target.clone(),
            self.query.queries[0].query_type,
        ));

        lookup.edns = self.query.edns.as_ref().map(|_| edns());
        lookup.to_vec().ok()
    }

    /// Completes the reply with the result of the lookup; `None` if it failed.
    pub fn resolved(mut self, found: Option<&[u8]>, datagram: bool) -> QueryOutcome {
        let Some(found) = found.and_then(|bytes| Message::from_vec(bytes).ok()) else {
            return encoded(
                failure(&self.query, ResponseCode::ServFail),
                &self.query,
                datagram,
            );
        };

        self.reply.metadata.response_code = found.metadata.response_code;
        self.reply.metadata.truncation = found.metadata.truncation;
        self.reply.answers.extend(found.answers);
        self.reply.authorities.extend(found.authorities);
        encoded(self.reply, &self.query, datagram)
    }
}

/// Answers a query from the zone. If `datagram` is set, the reply is truncated to the size that the client accepts.
pub fn answer(zone: &DnsZone, query: &[u8], datagram: bool) -> QueryOutcome {
    let Ok(query) = Message::from_vec(query) else {
        return QueryOutcome::Ignore;
    };

    if query.metadata.message_type != MessageType::Query {
        return QueryOutcome::Ignore;
    }

    if let Some(code) = refusal(&query) {
        return encoded(failure(&query, code), &query, datagram);
    }

    let requested = question(query.queries[0].query_type);
    let mut owner = query.queries[0].name.clone();
    let mut reply = failure(&query, ResponseCode::NoError);
    reply.metadata.authoritative = true;

    while reply.answers.len() <= ALIASES_MAX {
        match zone.answer(text_of(&owner).trim_end_matches('.'), requested) {
            ZoneAnswer::NotInZone if reply.answers.is_empty() => return QueryOutcome::Forward(query),
            ZoneAnswer::NotInZone => {
                return QueryOutcome::Alias(Box::new(AliasReply {
                    query,
                    reply,
                    target: owner,
                }));
            }
            ZoneAnswer::Unknown => break,
            ZoneAnswer::NoSuchName => {
                reply.metadata.response_code = ResponseCode::NXDomain;
                reply.authorities.extend(authority(zone));
                return encoded(reply, &query, datagram);
            }
            ZoneAnswer::Records(records) => {
                let target = match records.as_slice() {
                    [RecordData::Cname(target)] if requested != QueryType::Cname => name(target),
                    _ => None,
                };

                add_records(&mut reply, zone, &owner, records, datagram);

                match target {
                    Some(target) => owner = target,
                    None => return encoded(reply, &query, datagram),
                }
            }
        }
    }

    encoded(failure(&query, ResponseCode::ServFail), &query, datagram)
}

/// Answers a query of a client that may not ask this resolver.
pub fn refused(query: &[u8], datagram: bool) -> QueryOutcome {
    match Message::from_vec(query) {
        Ok(query) if query.metadata.message_type == MessageType::Query => {
            encoded(failure(&query, ResponseCode::Refused), &query, datagram)
        }
        _ => QueryOutcome::Ignore,
    }
}

/// Returns why a query cannot be answered.
fn refusal(query: &Message) -> Option<ResponseCode> {
    if query.metadata.op_code != OpCode::Query || query.queries.len() != 1 {
        return Some(ResponseCode::NotImp);
    }

    if query.edns.as_ref().is_some_and(|edns| edns.version() != 0) {
        return Some(ResponseCode::BADVERS);
    }

    let requested = &query.queries[0];
    let transfers = matches!(requested.query_type, RecordType::AXFR | RecordType::IXFR);
    let is_internet = matches!(requested.query_class, DNSClass::IN | DNSClass::ANY);
    (transfers || !is_internet).then_some(ResponseCode::Refused)
}

/// Adds the records of `owner`. The order of addresses depends on the id of the query, because most clients connect to
/// the first one.
fn add_records(
    reply: &mut Message,
    zone: &DnsZone,
    owner: &Name,
    mut records: Vec<RecordData>,
    datagram: bool,
) {
    if records.is_empty() {
        reply.authorities.extend(authority(zone));
        return;
    }

    let first = usize::from(reply.metadata.id) % records.len();
    records.rotate_left(first);

    records.truncate(if datagram {
        DATAGRAM_RECORDS_MAX
    } else {
        usize::MAX
    });

    for data in records {
        if let RecordData::Srv {
            target, addresses, ..
        } = &data
            && let Some(target) = name(target)
        {
            let addresses = addresses.iter().map(|address| RecordData::Address(*address));

            reply
                .additionals
                .extend(addresses.filter_map(|address| record(zone, &target, &address)));
        }

        reply.answers.extend(record(zone, owner, &data));
    }
}

/// Varies the order of addresses and mail servers in the reply of another resolver, as [`add_records`] does for the zone.
pub fn rotate(reply: &mut Message) {
    let is_one_set =
        |one: &Record, next: &Record| one.record_type() == next.record_type() && one.name == next.name;

    for records in reply.answers.chunk_by_mut(is_one_set) {
        if matches!(
            records[0].record_type(),
            RecordType::A | RecordType::AAAA | RecordType::MX
        ) {
            let first = usize::from(reply.metadata.id) % records.len();
            records.rotate_left(first);
        }
    }
}

/// Whether the header of a reply says SERVFAIL.
pub fn is_server_failure(reply: &[u8]) -> bool {
    reply
        .get(3)
        .is_some_and(|flags| flags & 15 == ResponseCode::ServFail.low())
}

/// Returns a reply without records.
pub fn failure(query: &Message, code: ResponseCode) -> Message {
    let mut reply = Message::response(query.metadata.id, query.metadata.op_code);
    reply.metadata.recursion_desired = query.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    reply.metadata.response_code = code;
    reply.queries.clone_from(&query.queries);

    reply.edns = query.edns.as_ref().map(|requested| {
        let mut edns = edns();
        edns.set_dnssec_ok(requested.flags().dnssec_ok);
        edns
    });

    reply
}

/// The reply for a name that has these addresses, and no other records.
pub fn with_addresses(query: &Message, addresses: &[IpAddr]) -> Message {
    let mut reply = failure(query, ResponseCode::NoError);

    let Some(question) = query.queries.first() else {
        return reply;
    };

    for address in addresses {
        let data = RData::from(*address);

        if data.record_type() == question.query_type {
            reply
                .answers
                .push(Record::from_rdata(question.name.clone(), TTL, data));
        }
    }

    reply
}

fn edns() -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(EDNS_MAX);
    edns
}

/// Encodes `reply`. If a datagram cannot hold it, it contains as many answers as fit, and the truncation bit is set:
/// some clients cannot repeat the query over TCP and use the answers that they got.
pub fn encoded(mut reply: Message, query: &Message, datagram: bool) -> QueryOutcome {
    // One question always fits. The refusal of many would exceed every limit, and be larger than the query.
    reply.queries.truncate(1);

    let limit = match (&query.edns, datagram) {
        (_, false) => usize::from(u16::MAX),
        (Some(edns), true) => usize::from(edns.max_payload().min(EDNS_MAX)).max(PLAIN_MAX),
        (None, true) => PLAIN_MAX,
    };

    fitting(reply, limit).map_or(QueryOutcome::Ignore, QueryOutcome::Reply)
}

/// Fits the reply of another resolver into a datagram. Some resolvers ignore the size that the client accepts.
pub fn shortened(reply: &[u8], query: &Message) -> QueryOutcome {
    let mut empty = failure(query, ResponseCode::NoError);
    empty.metadata.truncation = true;
    let edns = empty.edns.clone();
    let mut reply = Message::from_vec(reply).unwrap_or(empty);
    reply.edns = edns;
    encoded(reply, query, true)
}

fn fitting(mut reply: Message, bytes_max: usize) -> Option<Vec<u8>> {
    let whole = reply.to_vec().ok()?;

    if whole.len() <= bytes_max {
        return Some(whole);
    }

    // A reply without the addresses of its targets is complete.
    reply.additionals.clear();
    let bytes = reply.to_vec().ok()?;

    if bytes.len() <= bytes_max {
        return Some(bytes);
    }

    reply.metadata.truncation = true;
    reply.authorities.clear();
    let answers = std::mem::take(&mut reply.answers);
    let mut best = reply.to_vec().ok()?;
    let mut fits = 0;
    let mut exceeds = answers.len() + 1;

    while exceeds - fits > 1 {
        let middle = fits.midpoint(exceeds);
        reply.answers = answers[..middle].to_vec();
        let bytes = reply.to_vec().ok()?;

        if bytes.len() <= bytes_max {
            fits = middle;
            best = bytes;
        } else {
            exceeds = middle;
        }
    }

    Some(best)
}

fn question(record: RecordType) -> QueryType {
    match record {
        RecordType::A => QueryType::A,
        RecordType::AAAA => QueryType::Aaaa,
        RecordType::SRV => QueryType::Srv,
        RecordType::PTR => QueryType::Ptr,
        RecordType::TXT => QueryType::Txt,
        RecordType::CNAME => QueryType::Cname,
        RecordType::NS => QueryType::Ns,
        RecordType::SOA => QueryType::Soa,
        _ => QueryType::Other,
    }
}

fn record(zone: &DnsZone, owner: &Name, data: &RecordData) -> Option<Record> {
    let rdata = match data {
        RecordData::Address(IpAddr::V4(address)) => RData::A((*address).into()),
        RecordData::Address(IpAddr::V6(address)) => RData::AAAA((*address).into()),
        RecordData::Srv {
            port, weight, target, ..
        } => RData::SRV(SRV::new(0, *weight, *port, name(target)?)),
        RecordData::Ptr(target) => RData::PTR(PTR(name(target)?)),
        RecordData::Txt(text) => RData::TXT(TXT::try_new([text.as_bytes()].into_iter()).ok()?),
        RecordData::Cname(target) => RData::CNAME(CNAME(name(target)?)),
        RecordData::Ns(target) => RData::NS(NS(name(target)?)),
        RecordData::Soa => return authority(zone),
    };

    Some(Record::from_rdata(owner.clone(), TTL, rdata))
}

/// The SOA record of the zone. It contains the time for which clients cache that a name does not exist.
fn authority(zone: &DnsZone) -> Option<Record> {
    let domain = name(zone.domain())?;
    let server = name(&zone.server_name())?;
    let contact = name(&format!("hostmaster.{}", zone.domain()))?;
    let soa = SOA::new(server, contact, zone.serial(), 7200, 1800, 86_400, TTL);
    Some(Record::from_rdata(domain, TTL, RData::SOA(soa)))
}

fn name(text: &str) -> Option<Name> {
    Name::from_ascii(format!("{}.", text.trim_end_matches('.'))).ok()
}

fn text_of(name: &Name) -> String {
    name.to_ascii()
}

#[cfg(test)]
mod tests;
