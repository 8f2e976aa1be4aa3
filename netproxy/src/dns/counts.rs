//! The metrics of the resolver, with the names and labels of CoreDNS.
//!
//! Upstream: `github.com/coredns/coredns/plugin/metrics`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use values::metrics::{Histogram, MetricsPage};

const SECONDS: [f64; 16] = [
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048,
    4.096, 8.192,
];

const SERVER: &str = r#"server="dns://:53",zone=".""#;

const TYPES: [(u16, &str); 10] = [
    (1, "A"),
    (2, "NS"),
    (5, "CNAME"),
    (6, "SOA"),
    (12, "PTR"),
    (15, "MX"),
    (16, "TXT"),
    (28, "AAAA"),
    (33, "SRV"),
    (65, "HTTPS"),
];

const CODES: [&str; 6] = ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED"];

#[derive(Debug)]
pub struct DnsMetrics {
    /// By address family, protocol and type.
    requests: Mutex<BTreeMap<(u8, &'static str, &'static str), u64>>,
    responses: [AtomicU64; CODES.len()],
    durations: Histogram,
    /// Replies from the cache with records, and without.
    pub(super) hits: [AtomicU64; 2],
    pub(super) misses: AtomicU64,
    pub(super) entries: AtomicU64,
    pub(super) rejects: AtomicU64,
}

impl Default for DnsMetrics {
    fn default() -> Self {
        let (requests, responses, hits, misses, entries, rejects) = Default::default();

        Self {
            requests,
            responses,
            durations: Histogram::new(&SECONDS),
            hits,
            misses,
            entries,
            rejects,
        }
    }
}

/// The type of a message's question, which follows the header and the labels of the name.
fn type_of(message: &[u8]) -> Option<&'static str> {
    let mut at = 12;

    while let length @ 1.. = *message.get(at)? {
        at += usize::from(length) + 1;
    }

    let number = u16::from_be_bytes([*message.get(at + 1)?, *message.get(at + 2)?]);

    TYPES
        .iter()
        .find(|(known, _)| *known == number)
        .map(|(_, name)| *name)
}

impl DnsMetrics {
    pub(super) fn answered(&self, reply: &[u8], client: IpAddr, datagram: bool, took: Duration) {
        let key = (
            if client.is_ipv4() { 1 } else { 2 },
            if datagram { "udp" } else { "tcp" },
            type_of(reply).unwrap_or("other"),
        );

        *self
            .requests
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(key)
            .or_default() += 1;

        if let Some(count) = reply
            .get(3)
            .and_then(|flags| self.responses.get(usize::from(flags & 15)))
        {
            count.fetch_add(1, Relaxed);
        }

        self.durations.observe(took);
    }

    pub fn write(&self, out: &mut MetricsPage) {
        let name = "coredns_dns_requests_total";
        out.family(name, "counter", "DNS queries.");

        for ((family, protocol, kind), count) in self
            .requests
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
        {
            out.sample(
                name,
                &format!(r#"{SERVER},family="{family}",proto="{protocol}",type="{kind}""#),
                count,
            );
        }

        for (name, help, label, values, counts) in [
            (
                "coredns_dns_responses_total",
                "DNS replies.",
                "rcode",
                &CODES[..],
                &self.responses[..],
            ),
            (
                "coredns_cache_hits_total",
                "Replies from the cache.",
                "type",
                &["success", "denial"],
                &self.hits,
            ),
        ] {
            out.family(name, "counter", help);

            for (value, count) in values.iter().zip(counts) {
                out.sample(
                    name,
                    &format!(r#"{SERVER},{label}="{value}""#),
                    count.load(Relaxed),
                );
            }
        }

        let name = "coredns_dns_request_duration_seconds";
        out.family(name, "histogram", "Time to answer a query.");
        self.durations.write(name, SERVER, out);
        let hits = self.hits.iter().map(|hits| hits.load(Relaxed)).sum::<u64>();
        let misses = self.misses.load(Relaxed);

        for (name, kind, help, value) in [
            (
                "coredns_cache_requests_total",
                "counter",
                "Queries for names outside the cluster.",
                hits + misses,
            ),
            (
                "coredns_cache_misses_total",
                "counter",
                "Queries that were forwarded.",
                misses,
            ),
            (
                "coredns_cache_entries",
                "gauge",
                "Replies in the cache.",
                self.entries.load(Relaxed),
            ),
            (
                "coredns_forward_max_concurrent_rejects_total",
                "counter",
                "Queries that were refused under load.",
                self.rejects.load(Relaxed),
            ),
        ] {
            out.family(name, kind, help);
            out.sample(name, SERVER, value);
        }
    }
}
