//! The metrics of the resolver, with the names and labels of CoreDNS.
//!
//! Upstream: `github.com/coredns/coredns/plugin/metrics`, `github.com/coredns/coredns/plugin/pkg/proxy`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use values::metrics::{
    Histogram, IntCounter, IntGauge, LabeledMetric, MetricRegistry, Scrape, new_histogram,
};

const SECONDS: [f64; 16] = [
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048,
    4.096, 8.192,
];

const BYTES: [f64; 14] = [
    0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16_000.0, 32_000.0, 48_000.0,
    64_000.0,
];

const PROTOCOLS: [&str; 2] = ["tcp", "udp"];

/// The values of the labels `server` and `zone`.
const SERVER: &str = "dns://:53";
const ZONE: &str = ".";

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
    registry: MetricRegistry,
    requests: LabeledMetric<IntCounter>,
    responses: [IntCounter; CODES.len()],
    durations: Histogram,
    /// Replies from the cache with records, and without.
    pub(super) hits: [IntCounter; 2],
    pub(super) misses: IntCounter,
    pub(super) entries: IntGauge,
    pub(super) rejects: IntCounter,
    /// Queries to which no resolver has replied.
    pub(super) all_failed: IntCounter,
    /// By protocol.
    query_sizes: [Histogram; 2],
    reply_sizes: [Histogram; 2],
    resolvers: Mutex<BTreeMap<SocketAddr, ResolverCounts>>,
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
        let registry = MetricRegistry::default();
        let of_zone = ["server", "zone"];
        let counter = |name, help| registry.counters(name, help, &of_zone).with(&[SERVER, ZONE]);
        let counters = |name, help, label| registry.counters(name, help, &["server", "zone", label]);

        let sizes = |name, help| {
            let histograms = registry.histograms(name, help, &["server", "zone", "proto"], &BYTES);
            PROTOCOLS.map(|protocol| histograms.with(&[SERVER, ZONE, protocol]))
        };

        let responses = counters("coredns_dns_responses_total", "DNS replies.", "rcode");
        let hits = counters("coredns_cache_hits_total", "Replies from the cache.", "type");
        let entries = registry.gauges("coredns_cache_entries", "Replies in the cache.", &of_zone);
        let durations = registry.histograms(
            "coredns_dns_request_duration_seconds",
            "Time to answer a query.",
            &of_zone,
            &SECONDS,
        );

        Self {
            requests: registry.counters(
                "coredns_dns_requests_total",
                "DNS queries.",
                &["server", "zone", "family", "proto", "type"],
            ),
            responses: CODES.map(|code| responses.with(&[SERVER, ZONE, code])),
            durations: durations.with(&[SERVER, ZONE]),
            hits: ["success", "denial"].map(|kind| hits.with(&[SERVER, ZONE, kind])),
            misses: counter("coredns_cache_misses_total", "Queries that were forwarded."),
            entries: entries.with(&[SERVER, ZONE]),
            rejects: counter(
                "coredns_forward_max_concurrent_rejects_total",
                "Queries that were refused under load.",
            ),
            all_failed: registry.counter(
                "coredns_forward_healthcheck_broken_total",
                "Queries to which no resolver has replied.",
            ),
            query_sizes: sizes("coredns_dns_request_size_bytes", "Size of queries."),
            reply_sizes: sizes("coredns_dns_response_size_bytes", "Size of replies."),
            resolvers: Mutex::default(),
            registry,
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
        self.query_sizes[protocol].observe(query.len() as f64);
        self.reply_sizes[protocol].observe(reply.len() as f64);

        let family = if client.is_ipv4() { "1" } else { "2" };
        let kind = type_of(reply).unwrap_or("other");
        self.requests
            .with(&[SERVER, ZONE, family, PROTOCOLS[protocol], kind])
            .inc();

        if let Some(count) = code_of(reply).and_then(|code| self.responses.get(code)) {
            count.inc();
        }

        self.durations.observe(took.as_secs_f64());
    }

    /// Counts one query for another resolver, with its reply if it got one.
    pub(super) fn exchanged(&self, server: SocketAddr, reply: Option<&[u8]>, took: Duration) {
        let mut resolvers = self.resolvers.lock();
        let counts = resolvers.entry(server).or_default();

        let Some(code) = reply.and_then(code_of) else {
            counts.failures += 1;
            return;
        };

        let code = CODES.get(code).copied().unwrap_or("other");
        counts
            .durations
            .entry(code)
            .or_insert_with(|| new_histogram(&SECONDS))
            .observe(took.as_secs_f64());
    }

    /// Forgets the resolvers for which `is_used` is false.
    pub(super) fn retain_resolvers(&self, is_used: impl Fn(SocketAddr) -> bool) {
        self.resolvers.lock().retain(|server, _| is_used(*server));
    }

    pub fn write(&self, out: &mut Scrape) {
        self.registry.write(out);

        let cached = self.hits.iter().map(IntCounter::get).sum::<u64>();
        let help = "Queries for names outside the cluster.";
        let family = out.counters("coredns_cache_requests_total", help);
        family.add(&[("server", SERVER), ("zone", ZONE)], cached + self.misses.get());

        let resolvers = self.resolvers.lock();
        let proxy = ("proxy_name", "forward");
        let help = "Time until another resolver replies.";
        let family = out.histograms("coredns_proxy_request_duration_seconds", help);

        for (server, counts) in resolvers.iter() {
            for (code, durations) in &counts.durations {
                family.add_histogram(&[proxy, ("to", &server.to_string()), ("rcode", code)], durations);
            }
        }

        let help = "Queries to which another resolver has not replied.";
        let family = out.counters("coredns_proxy_healthcheck_failures_total", help);

        for (server, counts) in resolvers.iter() {
            family.add(&[proxy, ("to", &server.to_string())], counts.failures);
        }
    }
}
