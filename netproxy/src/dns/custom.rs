//! Reads the ConfigMap `coredns-custom`, in which users of k3s keep parts of a Corefile. It takes the resolvers of domains,
//! the addresses of hosts and the rewrites of single names, and names everything else. It is pure.
//!
//! A domain whose settings are not supported gets no resolver at all. Its names may be private, and the default resolvers would
//! learn them, or answer with the addresses of strangers.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::Name;

/// Directives that do not change which answer a client gets.
const HARMLESS: [&str; 8] = [
    "cache",
    "debug",
    "errors",
    "loadbalance",
    "log",
    "loop",
    "prometheus",
    "reload",
];

/// Options of `forward` that only tune how the resolvers are asked.
const TUNING: [&str; 6] = [
    "expire",
    "health_check",
    "max_concurrent",
    "max_fails",
    "policy",
    "prefer_udp",
];

/// Options of `hosts` that do not change the addresses of a name.
const HOSTS_TUNING: [&str; 3] = ["no_reverse", "reload", "ttl"];
/// The file with which a Corefile names the default resolvers.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// What the ConfigMap asks for.
#[derive(Debug, Default)]
pub struct CustomCorefile {
    /// The queries for a domain without resolvers fail.
    pub(super) routes: Vec<(Name, Vec<SocketAddr>)>,
    pub(super) hosts: BTreeMap<Name, Vec<IpAddr>>,
    pub(super) rewrites: BTreeMap<Name, Name>,
    /// One message for each part that is not supported.
    pub unused: Vec<String>,
}

/// The inline entries of the directive `hosts`.
#[derive(Default)]
struct HostEntries {
    addresses: Vec<(Name, IpAddr)>,
    /// Whether other names go on to the resolvers.
    falls_through: bool,
}

/// A line, with the lines of its block.
struct Directive<'a> {
    words: Vec<&'a str>,
    block: Vec<Vec<&'a str>>,
}

impl CustomCorefile {
    /// The name of the ConfigMap in kube-system.
    pub const NAME: &str = "coredns-custom";

    /// Reads the data of the ConfigMap. Names in `domain`, that of the cluster, are always answered by the cluster.
    pub fn parse(data: &BTreeMap<String, String>, domain: &str) -> Self {
        let mut custom = Self::default();
        let domain = name(domain).unwrap_or_default();

        for (key, text) in data {
            let is_server = key.ends_with(".server");
            let lines = lines(text);

            let Some(directives) = directives(&lines).filter(|_| is_server || key.ends_with(".override"))
            else {
                if is_server {
                    custom.close(&headers(&lines), &domain);
                }

                custom.unused.push(format!(
                    "{key} has unbalanced braces, or ends in neither .server nor .override"
                ));

                continue;
            };

            for directive in directives {
                let added = match is_server {
                    true => custom.add_server(&directive, &domain),
                    false => custom.add_override(&directive, &domain),
                };

                let Err(why) = added else { continue };

                let zones = if is_server {
                    zones_of_server(&directive)
                } else {
                    zones_of_directive(&directive)
                };

                let effect = if custom.close(&zones, &domain) {
                    "fails the queries for its domain"
                } else {
                    "has no effect"
                };

                custom.unused.push(format!(
                    "{key}: `{:.80}` {effect}: {why}",
                    directive.words.join(" ")
                ));
            }
        }

        custom
    }

    /// A block is used whole or not at all, because its other directives may restrict the forwarding.
    fn add_server(&mut self, server: &Directive<'_>, domain: &Name) -> Result<(), String> {
        let mut servers = None;
        let mut is_default = false;
        let mut hosts = None;

        for directive in directives(&server.block).unwrap_or_default() {
            let has_forward = is_default || servers.is_some();

            match directive.words[..] {
                ["forward", ".", RESOLV_CONF] if !has_forward && directive.block.is_empty() => {
                    is_default = true
                }
                ["forward", ".", ..] if !has_forward => servers = Some(resolvers(&directive)?),
                ["hosts"] if hosts.is_none() => hosts = Some(host_entries(&directive)?),
                [first, ..] if HARMLESS.contains(&first) => {}
                _ => return Err(format!("`{:.80}` is not supported", directive.words.join(" "))),
            }
        }

        if !is_default && servers.is_none() && hosts.is_none() {
            return Err("it forwards to no resolver".to_owned());
        }

        let zones = zones(&server.words).into_iter().map(|zone| outside(zone, domain));
        let zones = zones.collect::<Result<Vec<_>, _>>()?;

        // As in CoreDNS, a name that `hosts` neither has nor passes on fails.
        if hosts.as_ref().is_some_and(|hosts| !hosts.falls_through) {
            is_default = false;
            servers = None;
        }

        for (name, address) in hosts.unwrap_or_default().addresses {
            if zones.iter().any(|zone| zone.zone_of(&name)) {
                self.hosts.entry(name).or_default().push(address);
            }
        }

        if !is_default {
            self.route(zones, &servers.unwrap_or_default());
        }

        Ok(())
    }

    /// Takes the resolvers from these domains, and returns whether there were any.
    fn close(&mut self, zones: &[&str], domain: &Name) -> bool {
        let before = self.routes.len();
        let zones = zones.iter().filter_map(|zone| outside(zone, domain).ok());

        self.route(zones.collect(), &[]);
        self.routes.len() > before
    }

    /// The root is never left without resolvers, which would cut all pods off from public names.
    fn route(&mut self, zones: Vec<Name>, servers: &[SocketAddr]) {
        for zone in zones {
            if !servers.is_empty() || !zone.is_root() {
                self.routes.push((zone, servers.to_vec()));
            }
        }
    }

    fn add_override(&mut self, directive: &Directive<'_>, domain: &Name) -> Result<(), String> {
        let words = directive
            .words
            .iter()
            .copied()
            .filter(|word| !["stop", "exact"].contains(word));

        match words.collect::<Vec<_>>()[..] {
            ["forward", zone, ..] => self.routes.push((outside(zone, domain)?, resolvers(directive)?)),
            ["rewrite", "name", from, to] if directive.block.is_empty() => {
                self.rewrites.entry(outside(from, domain)?).or_insert(name(to)?);
            }
            ["hosts"] => {
                for (name, address) in host_entries(directive)?.addresses {
                    if !domain.zone_of(&name) {
                        self.hosts.entry(name).or_default().push(address);
                    }
                }
            }
            ["rewrite", ..] => return Err("only `rewrite name FROM TO` is supported".to_owned()),
            [first, ..] if HARMLESS.contains(&first) => {}
            _ => return Err("it is not supported".to_owned()),
        }

        Ok(())
    }
}

/// The domains that a server block is about. A block for the root names them in its directives.
fn zones_of_server<'a>(server: &Directive<'a>) -> Vec<&'a str> {
    let mut found = zones(&server.words);

    if found.contains(&".") {
        for directive in directives(&server.block).unwrap_or_default() {
            found.extend(zones_of_directive(&directive));
        }
    }

    found
}

/// The domains and names that a directive would answer or forward.
fn zones_of_directive<'a>(directive: &Directive<'a>) -> Vec<&'a str> {
    let mut found = match directive.words[..] {
        ["forward" | "grpc", zone, ..] => vec![zone],
        ["template", _, _, ref zones @ ..]
        | ["file" | "hosts", _, ref zones @ ..]
        | ["auto" | "etcd" | "k8s_external" | "secondary", ref zones @ ..] => zones.to_vec(),
        ["rewrite", .., "name", "suffix", suffix, _]
        | ["rewrite", .., "name", "suffix", suffix, _, "answer", "auto"] => {
            vec![suffix.trim_start_matches('.')]
        }
        _ => Vec::new(),
    };

    if directive.words[0] == "hosts" {
        for line in &directive.block {
            if line[0].parse::<IpAddr>().is_ok() {
                found.extend(&line[1..]);
            }
        }
    }

    found
}

/// The domains before the opening braces of a text that cannot be divided into blocks.
fn headers<'a>(lines: &[Vec<&'a str>]) -> Vec<&'a str> {
    let mut found = Vec::new();

    for (index, line) in lines.iter().enumerate() {
        let opens = line[0].ends_with('{') || lines.get(index + 1).is_some_and(|next| next[0] == "{");

        // The name of a directive has no dot.
        if opens && line[0].contains('.') {
            found.extend(
                zones(line)
                    .into_iter()
                    .map(|zone| zone.trim_end_matches('{').trim_end_matches(":53")),
            );
        }
    }

    found
}

/// The domains in the first line of a server block.
fn zones<'a>(words: &[&'a str]) -> Vec<&'a str> {
    words
        .iter()
        .flat_map(|word| word.split(','))
        .filter(|zone| !zone.is_empty())
        .map(|zone| zone.trim_start_matches("dns://").trim_end_matches(":53"))
        .collect()
}

fn host_entries(hosts: &Directive<'_>) -> Result<HostEntries, String> {
    let mut entries = HostEntries::default();

    for line in &hosts.block {
        if line[..] == ["fallthrough"] {
            entries.falls_through = true;
        } else if let Ok(address) = line[0].parse::<IpAddr>() {
            for host in &line[1..] {
                entries.addresses.push((name(host)?, address));
            }
        } else if !HOSTS_TUNING.contains(&line[0]) {
            return Err(format!("`{:.80}` is not supported", line.join(" ")));
        }
    }

    Ok(entries)
}

fn resolvers(forward: &Directive<'_>) -> Result<Vec<SocketAddr>, String> {
    if let Some(option) = forward.block.iter().find(|line| !TUNING.contains(&line[0])) {
        return Err(format!("the option {:.40} is not supported", option[0]));
    }

    let resolver = |word: &&str| {
        let word = word.trim_start_matches("dns://");

        let parsed = word
            .parse()
            .or_else(|_| word.parse().map(|address| SocketAddr::new(address, 53)));

        parsed.map_err(|_| format!("{word:.80} is neither an IP address nor ADDRESS:PORT"))
    };

    let resolvers: Vec<SocketAddr> = forward
        .words
        .iter()
        .skip(2)
        .map(resolver)
        .collect::<Result<_, _>>()?;

    if resolvers.is_empty() {
        Err("it names no resolver".to_owned())
    } else {
        Ok(resolvers)
    }
}

fn outside(text: &str, domain: &Name) -> Result<Name, String> {
    let name = match reverse_zone(text) {
        Some(zone) => zone,
        None => name(text)?,
    };

    if domain.zone_of(&name) {
        Err(format!("{text:.80} belongs to the cluster"))
    } else {
        Ok(name)
    }
}

/// The zone of the reverse lookups in a range such as `10.1.0.0/16`, if the range ends with a label.
fn reverse_zone(range: &str) -> Option<Name> {
    let (address, prefix) = range.split_once('/')?;
    let address: IpAddr = address.parse().ok()?;
    let prefix: usize = prefix.parse().ok()?;
    let label_bits = if address.is_ipv4() { 8 } else { 4 };

    if !prefix.is_multiple_of(label_bits) {
        return None;
    }

    // The name ends with two labels, such as in-addr.arpa.
    Some(Name::from(address).trim_to(prefix / label_bits + 2))
}

fn name(text: &str) -> Result<Name, String> {
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));

    let name = Name::from_ascii(format!("{}.", text.trim_end_matches('.')))
        .ok()
        .filter(|_| is_plain);

    name.ok_or_else(|| format!("{text:.80} is not a domain name"))
}

/// The words of each line, without comments. A brace is a line of its own, and no line is empty.
fn lines(text: &str) -> Vec<Vec<&str>> {
    let mut lines = Vec::new();

    for line in text.lines() {
        let words: Vec<&str> = line
            .split('#')
            .next()
            .unwrap_or_default()
            .split_whitespace()
            .collect();

        let is_brace = |word: &str| word == "{" || word == "}";

        lines.extend(
            words
                .chunk_by(|one, next| !is_brace(one) && !is_brace(next))
                .map(<[_]>::to_vec),
        );
    }

    lines
}

/// `None` if the braces are not balanced.
fn directives<'a>(lines: &[Vec<&'a str>]) -> Option<Vec<Directive<'a>>> {
    let mut found = Vec::<Directive<'a>>::new();
    let mut depth = 0usize;

    for line in lines {
        let before = depth;

        depth = match line[0] {
            "{" => depth + 1,
            "}" => depth.checked_sub(1)?,
            _ => depth,
        };

        match (before, depth) {
            (0, 0) => found.push(Directive {
                words: line.clone(),
                block: Vec::new(),
            }),
            (0, _) | (_, 0) => drop(found.last()?),
            _ => found.last_mut()?.block.push(line.clone()),
        }
    }

    (depth == 0).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_a_corefile_are_used_or_named() {
        for (key, text, expected) in [
            (
                "a.server",
                "a.test:53 b.test {\n errors # all\n cache 30\n forward . 192.0.2.1 192.0.2.2:54 {\n policy random\n }\n}",
                "a.test. [192.0.2.1:53, 192.0.2.2:54]|b.test. [192.0.2.1:53, 192.0.2.2:54]",
            ),
            (
                "a.override",
                "log\nforward . 192.0.2.1\nrewrite stop name exact A.test b.test",
                ". [192.0.2.1:53]|A.test. b.test.",
            ),
            (
                "a.server",
                "a.test {\n forward . tls://192.0.2.1\n}",
                "a.test. []|tls://192.0.2.1 is neither an IP address nor ADDRESS:PORT",
            ),
            (
                "a.server",
                "a.test {\n acl { block }\n forward . 192.0.2.1\n}",
                "a.test. []|`acl` is not supported",
            ),
            (
                "a.override",
                "forward a.test tls://192.0.2.1",
                "a.test. []|tls://192.0.2.1 is neither an IP address nor ADDRESS:PORT",
            ),
            (
                "a.server",
                "a.test {\n hosts {\n 192.0.2.1 x.a.test x.b.test\n ttl 60\n }\n forward . 192.0.2.2\n}",
                "a.test. []|x.a.test. [192.0.2.1]",
            ),
            (
                "a.server",
                "a.test {\n hosts {\n ::1 x.a.test\n fallthrough\n }\n forward . /etc/resolv.conf\n}",
                "x.a.test. [::1]",
            ),
            (
                "a.server",
                "a.test { hosts /etc/other }",
                "a.test. []|`hosts /etc/other` is not supported",
            ),
            (
                "a.server",
                "a.test:54 { forward . 192.0.2.1 }",
                "a.test:54 is not a domain name",
            ),
            (
                "a.override",
                "forward . 192.0.2.1 {\n except a.test\n}",
                "the option except is not supported",
            ),
            (
                "a.override",
                "rewrite name regex (.*) b.test",
                "only `rewrite name FROM TO` is supported",
            ),
            (
                "a.override",
                "rewrite name a.cluster.local b.test",
                "a.cluster.local belongs to the cluster",
            ),
            (
                "a.override",
                "hosts {\n 192.0.2.1 a.test\n fallthrough\n}",
                "a.test. [192.0.2.1]",
            ),
            (
                "a.override",
                "template IN A a.test {\n answer x\n}",
                "a.test. []|it is not supported",
            ),
            (
                "a.override",
                "rewrite stop name suffix .a.test .b.test answer auto",
                "a.test. []|only `rewrite name FROM TO` is supported",
            ),
            (
                "a.server",
                ".:53 {\n hosts /etc/other {\n 192.0.2.1 x.a.test\n }\n file db b.test\n}",
                "x.a.test. []|b.test. []|`hosts /etc/other` is not supported",
            ),
            (
                "a.server",
                "10.1.0.0/16 { forward . 192.0.2.1 }",
                "1.10.in-addr.arpa. [192.0.2.1:53]",
            ),
            (
                "a.server",
                "a.test:53{\n forward . 192.0.2.1\n}",
                "a.test. []|a.server has unbalanced braces, or ends in neither .server nor .override",
            ),
            (
                "a.server",
                "a.test {",
                "a.test. []|a.server has unbalanced braces, or ends in neither .server nor .override",
            ),
        ] {
            let custom = CustomCorefile::parse(
                &BTreeMap::from([(key.to_owned(), text.to_owned())]),
                "cluster.local",
            );

            let routes = custom
                .routes
                .iter()
                .map(|(zone, servers)| format!("{} {servers:?}", zone.to_ascii()));

            let hosts = custom
                .hosts
                .iter()
                .map(|(name, addresses)| format!("{} {addresses:?}", name.to_ascii()));

            let rewrites = custom
                .rewrites
                .iter()
                .map(|(from, to)| format!("{} {}", from.to_ascii(), to.to_ascii()));

            let unused = custom
                .unused
                .iter()
                .filter_map(|why| Some(why.rsplit(": ").next()?.to_owned()));

            assert_eq!(
                routes
                    .chain(hosts)
                    .chain(rewrites)
                    .chain(unused)
                    .collect::<Vec<_>>()
                    .join("|"),
                expected,
                "{text}"
            );
        }
    }
}
