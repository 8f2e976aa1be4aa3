//! Parses resolv.conf for pods, the cluster DNS and local clusters.
//!
//! No content is an error: as in glibc, a line that means nothing is skipped. The parser accepts every nameserver that glibc
//! accepts. It also accepts indented lines, as the kubelet does, and carriage returns and comments at the end of a line.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

/// The file that the programs of a host read.
pub const PATH: &str = "/etc/resolv.conf";
/// The file with the nameservers that systemd-resolved itself asks.
pub const BEHIND_STUB: &str = "/run/systemd/resolve/resolv.conf";
/// The addresses at which systemd-resolved answers the processes of its host.
const STUBS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)),
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, 54)),
];

/// The content of a resolv.conf.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// All nameservers in their order. The C library uses only the first three.
    pub servers: Vec<Nameserver>,
    /// The domains of the last line `search` or `domain`, without final dots.
    pub searches: Vec<String>,
    /// The options, each with its last value. Unknown ones are kept, because the C library of a pod may know them.
    pub options: Vec<String>,
}

/// The value of a line `nameserver`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nameserver {
    /// Its port is always 53.
    pub address: IpAddr,
    /// The name or the number of the interface, after the `%` of an IPv6 address.
    pub zone: Option<String>,
}

impl ResolvConf {
    /// Parses the bytes of a file. A missing file means the same as an empty one.
    pub fn parse(content: &[u8]) -> Self {
        let mut conf = Self::default();

        for line in content.split(|byte| *byte == b'\n') {
            let line = String::from_utf8_lossy(line);
            let mut words = words(&line).into_iter();

            match words.next() {
                Some("nameserver") => conf.servers.extend(words.next().and_then(Nameserver::parse)),
                Some("domain") if words.len() > 0 => conf.searches = domains(words.take(1)),
                Some("search") if words.len() > 0 => conf.searches = domains(words),
                Some("options") => {
                    for option in words.filter(|word| is_text(word)) {
                        set_option(&mut conf.options, option);
                    }
                }
                _ => {}
            }
        }

        conf
    }

    /// Whether the only nameserver is systemd-resolved, which pods cannot reach.
    pub fn is_stub(&self) -> bool {
        !self.servers.is_empty() && self.servers.iter().all(|server| STUBS.contains(&server.address))
    }
}

impl Nameserver {
    fn parse(word: &str) -> Option<Self> {
        if let Some(address) = ipv4(word) {
            return Some(Self {
                address: address.into(),
                zone: None,
            });
        }

        let (address, zone) = word.split_once('%').unwrap_or((word, ""));

        Some(Self {
            address: IpAddr::V6(address.parse().ok()?),
            zone: is_text(zone).then(|| zone.to_owned()),
        })
    }
}

impl fmt::Display for Nameserver {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.zone {
            Some(zone) => write!(formatter, "{}%{zone}", self.address),
            None => self.address.fmt(formatter),
        }
    }
}

/// Sets an option such as `ndots:5` and removes its earlier value.
pub fn set_option(options: &mut Vec<String>, option: &str) {
    let name = option.split(':').next();
    options.retain(|other| other.split(':').next() != name);
    options.push(option.to_owned());
}

/// The words of a line before its comment.
fn words(line: &str) -> Vec<&str> {
    let end = line.find(['#', ';', '\0']).unwrap_or(line.len());

    line[..end]
        .split([' ', '\t', '\r', '\x0b', '\x0c'])
        .filter(|word| !word.is_empty())
        .collect()
}

/// Whether a word has text, and was UTF-8 in the file.
fn is_text(word: &str) -> bool {
    !word.is_empty() && !word.contains(char::REPLACEMENT_CHARACTER)
}

fn domains<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    words
        .map(|word| word.trim_end_matches('.'))
        .filter(|domain| is_text(domain))
        .map(str::to_owned)
        .collect()
}

/// Parses the forms of `inet_aton`: one to four numbers, of which the last one fills the remaining bytes.
fn ipv4(text: &str) -> Option<Ipv4Addr> {
    let numbers: Vec<u32> = text.split('.').map(number).collect::<Option<_>>()?;
    let (last, leading) = numbers.split_last()?;

    if leading.len() > 3 || *last > u32::MAX >> (8 * leading.len()) {
        return None;
    }

    let mut bytes = last.to_be_bytes();

    for (byte, number) in bytes.iter_mut().zip(leading) {
        *byte = u8::try_from(*number).ok()?;
    }

    Some(bytes.into())
}

/// Parses a number as C writes it: hexadecimal after `0x`, and octal after `0`.
fn number(text: &str) -> Option<u32> {
    let (digits, radix) = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&text[2..], 16),
        [b'0', ..] => (text, 8),
        _ => (text, 10),
    };

    if digits.starts_with('+') {
        return None;
    }

    u32::from_str_radix(digits, radix).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `expected` has the nameservers, the domains and the options.
    #[track_caller]
    fn check(content: &[u8], expected: &str) {
        let conf = ResolvConf::parse(content);
        let servers: Vec<String> = conf.servers.iter().map(ToString::to_string).collect();
        let parts = [servers, conf.searches, conf.options].map(|part| part.join(" "));

        assert_eq!(parts.join("|"), expected);
    }

    #[test]
    fn nameservers_have_the_forms_that_glibc_accepts() {
        for (written, expected) in [
            ("192.0.2.1", "192.0.2.1"),
            ("192.0.2.1 # the router", "192.0.2.1"),
            ("192.0.2.1;router", "192.0.2.1"),
            ("192.0.2.1 192.0.2.2", "192.0.2.1"),
            ("\t192.0.2.1\r", "192.0.2.1"),
            ("192.0.2.1\0rest", "192.0.2.1"),
            ("192.0.2.010", "192.0.2.8"),
            ("0xC0.0.0X2.1", "192.0.2.1"),
            ("192.0.513", "192.0.2.1"),
            ("127.1", "127.0.0.1"),
            ("3221225985", "192.0.2.1"),
            ("2001:DB8:0::1", "2001:db8::1"),
            ("::ffff:192.0.2.1", "::ffff:192.0.2.1"),
            ("fe80::1%eth0", "fe80::1%eth0"),
            ("fe80::1%2", "fe80::1%2"),
            ("fe80::1%", "fe80::1"),
            ("", ""),
            ("router", ""),
            ("192.0.2.256", ""),
            ("192.0.2.08", ""),
            ("192.0.2.+1", ""),
            ("192.0.2.1.", ""),
            ("192.0.2.1.1", ""),
            ("192.0.2.1:53", ""),
            ("192.0.2.1%eth0", ""),
            ("[2001:db8::1]", ""),
        ] {
            check(
                format!("nameserver {written}\n").as_bytes(),
                &format!("{expected}||"),
            );
        }
    }

    #[test]
    fn other_lines_never_hide_a_nameserver() {
        check(b"", "||");
        check(b"# caf\xe9\nnameserver 192.0.2.1", "192.0.2.1||");
        check(b"nameserver fe80::1%\xe9\n", "fe80::1||");
        check(b"nameserver 192.0.2.1 caf\xe9\n", "192.0.2.1||");
        check(b"sortlist 10.0.0.0\n\n  nameserver 192.0.2.1\n", "192.0.2.1||");
        check(b"#nameserver 192.0.2.1\n;nameserver 192.0.2.2\n", "||");
        check(b"nameserver192.0.2.1\nNAMESERVER 192.0.2.2\n", "||");
    }

    #[test]
    fn the_last_domains_and_the_last_value_of_an_option_count() {
        check(b"domain a.example b.example\n", "|a.example|");
        check(b"domain a\nsearch b. c # of DHCP\r\n", "|b c|");
        check(b"search a b\ndomain c\nsearch\n", "|c|");
        check(b"search a\nsearch .\n", "||");
        check(b"search caf\xe9 b\n", "|b|");
        check(b"options ndots:1 later\noptions ndots:2\n", "||later ndots:2");
    }

    #[test]
    fn the_stub_of_systemd_resolved_is_recognized() {
        assert!(ResolvConf::parse(b"nameserver 127.0.0.53\noptions edns0 trust-ad\n").is_stub());
        assert!(!ResolvConf::parse(b"nameserver 127.0.0.53\nnameserver 192.0.2.1\n").is_stub());
        assert!(!ResolvConf::parse(b"").is_stub());
    }
}
