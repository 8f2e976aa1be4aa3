//! The metrics of the resolver, with the names and labels of CoreDNS.
//!
//! Upstream: `github.com/coredns/coredns/plugin/metrics`, `github.com/coredns/coredns/plugin/pkg/proxy`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use values::metrics::{Histogram, MetricsPage, cumulative};

const SECONDS: [f64; 16] = [
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048,
    4.096, 8.192,
];

const BYTES: [u32; 14] = [
    0, 100, 200, 300, 400, 511, 1023, 2047, 4095, 8291, 16_000, 32_000, 48_000, 64_000,
];

const PROTOCOLS: [&str; 2] = ["tcp", "udp"];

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
    /// Queries to which no resolver has replied.
    pub(super) all_failed: AtomicU64,
    /// By protocol.
    query_sizes: [SizeHistogram; 2],
    reply_sizes: [SizeHistogram; 2],
    resolvers: Mutex<BTreeMap<SocketAddr, ResolverCounts>>,
}

#[derive(Debug, Default)]
struct SizeHistogram {
    /// The last bucket is for the sizes above every bound.
    buckets: [AtomicU64; BYTES.len() + 1],
    sum: AtomicU64,
}

/// The exchanges with another resolver.
#[derive(Debug, Default)]
struct ResolverCounts {
    /// By response code.
    durations: BTreeMap<&'static str, Histogram>,
    failures: u64,
}

impl Default for DnsMetrics {
    fn default() -> Self {
        Self {
            requests: Mutex::default(),
            responses: Default::default(),
            durations: Histogram::new(&SECONDS),
            hits: Default::default(),
            misses: AtomicU64::default(),
            entries: AtomicU64::default(),
            rejects: AtomicU64::default(),
            all_failed: AtomicU64::default(),
            query_sizes: Default::default(),
            reply_sizes: Default::default(),
            resolvers: Mutex::default(),
        }
    }
}

impl SizeHistogram {
    fn observe(&self, message: &[u8]) {
        let size = message.len() as u64;
        let bucket = BYTES.partition_point(|bound| u64::from(*bound) < size);

        self.buckets[bucket].fetch_add(1, Relaxed);
        self.sum.fetch_add(size, Relaxed);
    }

    fn write(&self, name: &str, labels: &str, out: &mut MetricsPage) {
        let counts = self.buckets.each_ref().map(|bucket| bucket.load(Relaxed));
        let buckets = BYTES.into_iter().map(f64::from).zip(cumulative(&counts));

        out.histogram(
            name,
            labels,
            buckets,
            self.sum.load(Relaxed) as f64,
            counts.iter().sum(),
        );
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

fn code_of(reply: &[u8]) -> Option<usize> {
    reply.get(3).map(|flags| usize::from(flags & 15))
}

impl DnsMetrics {
    pub(super) fn answered(
        &self,
        query: &[u8],
        reply: &[u8],
        client: IpAddr,
        datagram: bool,
        took: Duration,
    ) {
        let protocol = usize::from(datagram);
        self.query_sizes[protocol].observe(query);
        self.reply_sizes[protocol].observe(reply);

        let key = (
            if client.is_ipv4() { 1 } else { 2 },
            PROTOCOLS[protocol],
            type_of(reply).unwrap_or("other"),
        );

        *self.requests.lock().entry(key).or_default() += 1;

        if let Some(count) = code_of(reply).and_then(|code| self.responses.get(code)) {
            count.fetch_add(1, Relaxed);
        }

        self.durations.observe(took);
    }

    /// Counts one query for another resolver, with its reply if it got one.
    pub(super) fn exchanged(&self, server: SocketAddr, reply: Option<&[u8]>, took: Duration) {
        let mut resolvers = self.resolvers();
        let counts = resolvers.entry(server).or_default();

        let Some(code) = reply.and_then(code_of) else {
            counts.failures += 1;
            return;
        };

        let code = CODES.get(code).copied().unwrap_or("other");
        counts
            .durations
            .entry(code)
            .or_insert_with(|| Histogram::new(&SECONDS))
            .observe(took);
    }

    /// Forgets the resolvers for which `is_used` is false.
    pub(super) fn retain_resolvers(&self, is_used: impl Fn(SocketAddr) -> bool) {
        self.resolvers().retain(|server, _| is_used(*server));
    }

    fn resolvers(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, ResolverCounts>> {
        self.resolvers.lock()
    }

    pub fn write(&self, out: &mut MetricsPage) {
        self.write_queries(out);
        self.write_sizes(out);
        self.write_resolvers(out);
    }

    fn write_sizes(&self, out: &mut MetricsPage) {
        for (name, help, sizes) in [
            (
                "coredns_dns_request_size_bytes",
                "Size of queries.",
                &self.query_sizes,
            ),
            (
                "coredns_dns_response_size_bytes",
                "Size of replies.",
                &self.reply_sizes,
            ),
        ] {
            out.family(name, "histogram", help);

            for (protocol, sizes) in PROTOCOLS.iter().zip(sizes) {
                sizes.write(name, &format!(r#"{SERVER},proto="{protocol}""#), out);
            }
        }
    }

    fn write_resolvers(&self, out: &mut MetricsPage) {
        let resolvers = self.resolvers();
        let labels = |server: &SocketAddr| format!(r#"proxy_name="forward",to="{server}""#);

        let name = "coredns_proxy_request_duration_seconds";
        out.family(name, "histogram", "Time until another resolver replies.");

        for (server, counts) in resolvers.iter() {
            for (code, durations) in &counts.durations {
                durations.write(name, &format!(r#"{},rcode="{code}""#, labels(server)), out);
            }
        }

        let name = "coredns_proxy_healthcheck_failures_total";
        out.family(
            name,
            "counter",
            "Queries to which another resolver has not replied.",
        );

        for (server, counts) in resolvers.iter() {
            out.sample(name, &labels(server), counts.failures);
        }

        let name = "coredns_forward_healthcheck_broken_total";
        out.family(name, "counter", "Queries to which no resolver has replied.");
        out.sample(name, "", self.all_failed.load(Relaxed));
    }

    fn write_queries(&self, out: &mut MetricsPage) {
        let name = "coredns_dns_requests_total";
        out.family(name, "counter", "DNS queries.");

        for ((family, protocol, kind), count) in self.requests.lock().iter() {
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
