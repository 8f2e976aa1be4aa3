//! IP addresses and address ranges. Errors have the texts of Go's parser.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use values::cidr::IpNet;
use values::go::quote;

use crate::error::EvalError;
use crate::library::formats::is_global_unicast;
use crate::value::CelValue;

/// Calls a function of addresses and ranges.
pub(crate) fn call<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    Ok(match (function, arguments) {
        ("ip", [CelValue::String(text)]) => CelValue::Ip(parse_ip(text)?),
        ("ip", [CelValue::Cidr(range)]) => CelValue::Ip(range.addr()),
        ("isIP", [CelValue::String(text)]) => CelValue::Bool(parse_ip(text).is_ok()),
        ("ip.isCanonical", [CelValue::String(text)]) => CelValue::Bool(parse_ip(text)?.to_string() == **text),
        ("family", [CelValue::Ip(address)]) => CelValue::Int(if address.is_ipv4() { 4 } else { 6 }),
        ("isUnspecified", [CelValue::Ip(address)]) => CelValue::Bool(address.is_unspecified()),
        ("isLoopback", [CelValue::Ip(address)]) => CelValue::Bool(address.is_loopback()),
        ("isGlobalUnicast", [CelValue::Ip(address)]) => CelValue::Bool(is_global_unicast(address)),
        ("isLinkLocalUnicast", [CelValue::Ip(address)]) => CelValue::Bool(match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        }),
        ("isLinkLocalMulticast", [CelValue::Ip(address)]) => CelValue::Bool(match address {
            IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
            IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
        }),
        ("cidr", [CelValue::String(text)]) => CelValue::Cidr(range(text)?),
        ("isCIDR", [CelValue::String(text)]) => CelValue::Bool(parse_cidr(text).is_ok()),
        ("masked", [CelValue::Cidr(range)]) => CelValue::Cidr(range.trunc()),
        ("prefixLength", [CelValue::Cidr(range)]) => CelValue::Int(range.prefix_len().into()),
        ("containsIP", [CelValue::Cidr(range), CelValue::Ip(address)]) => {
            CelValue::Bool(range.contains(address))
        }
        // Upstream hides why the text is no address.
        ("containsIP", [CelValue::Cidr(range), CelValue::String(text)]) => {
            CelValue::Bool(range.contains(&parse_ip(text).map_err(|_| EvalError::NO_OVERLOAD)?))
        }
        ("containsCIDR", [CelValue::Cidr(outer), inner]) => {
            let inner = match inner {
                CelValue::Cidr(inner) => *inner,
                CelValue::String(text) => range(text)?,
                _ => return Err(EvalError::NO_OVERLOAD),
            };

            CelValue::Bool(outer.contains(&inner))
        }
        _ => return Err(EvalError::NO_OVERLOAD),
    })
}

fn range(text: &str) -> Result<IpNet, EvalError> {
    let context = "network address parse error during conversion from string";
    parse_cidr(text).map_err(|why| EvalError::new(format!("{context}: {why}")))
}

fn parse_ip(text: &str) -> Result<IpAddr, EvalError> {
    let quoted = quote(text);

    let address = parse_address(text).map_err(|why| {
        EvalError::new(format!(
            "IP Address {quoted} parse error during conversion from string: ParseAddr({quoted}): {why}"
        ))
    })?;

    match address {
        None => Err(EvalError::new(format!(
            "IP address {quoted} with zone value is not allowed"
        ))),
        Some(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => Err(EvalError::new(format!(
            "IPv4-mapped IPv6 address {quoted} is not allowed"
        ))),
        Some(address) => Ok(address),
    }
}

fn parse_cidr(text: &str) -> Result<IpNet, String> {
    let quoted = quote(text);

    let failed = |why: &str| {
        format!(
            "network address parse error during conversion from string: netip.ParsePrefix({quoted}): {why}"
        )
    };

    let (address, bits) = text.rsplit_once('/').ok_or_else(|| failed("no '/'"))?;

    let address = parse_address(address)
        .map_err(|why| failed(&format!("ParseAddr({}): {why}", quote(address))))?
        .ok_or_else(|| failed("IPv6 zones cannot be present in a prefix"))?;

    let is_canonical = !bits.is_empty() && bits.bytes().all(|byte| byte.is_ascii_digit());

    if !is_canonical || (bits.len() > 1 && bits.starts_with('0')) {
        return Err(failed(&format!("bad bits after slash: {}", quote(bits))));
    }

    let range = bits
        .parse()
        .ok()
        .and_then(|length| IpNet::new(address, length).ok());

    let range = range.ok_or_else(|| failed("prefix length out of range"))?;

    if matches!(address, IpAddr::V6(address) if address.to_ipv4_mapped().is_some()) {
        return Err(format!("IPv4-mapped IPv6 address {quoted} is not allowed"));
    }

    Ok(range)
}

/// Parses an address. Returns `None` for one with a zone.
fn parse_address(text: &str) -> Result<Option<IpAddr>, String> {
    match text.find(['.', ':', '%']).map(|at| text.as_bytes()[at]) {
        Some(b'.') => Ok(Some(IpAddr::V4(parse_v4(text)?))),
        Some(b':') => {
            let (address, zone) = text
                .split_once('%')
                .map_or((text, None), |(address, zone)| (address, Some(zone)));

            if zone == Some("") {
                return Err("zone must be a non-empty string".to_owned());
            }

            let address = parse_v6(address)?;
            Ok(zone.is_none().then_some(IpAddr::V6(address)))
        }
        Some(_) => Err("missing IPv6 address".to_owned()),
        None => Err("unable to parse IP".to_owned()),
    }
}

fn parse_v4(text: &str) -> Result<Ipv4Addr, String> {
    let mut octets = [0_u8; 4];
    let mut position = 0;
    let mut value = 0_u32;
    let mut digits = 0;

    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'0'..=b'9' => {
                if digits == 1 && value == 0 {
                    return Err("IPv4 field has octet with leading zero".to_owned());
                }

                value = value * 10 + u32::from(byte - b'0');
                digits += 1;

                if value > 255 {
                    return Err("IPv4 field has value >255".to_owned());
                }
            }
            b'.' => {
                if digits == 0 || at + 1 == text.len() {
                    let rest = quote(&text[at..]);
                    return Err(format!("IPv4 field must have at least one digit (at {rest})"));
                }

                if position == 3 {
                    return Err("IPv4 address too long".to_owned());
                }

                octets[position] = value as u8;
                position += 1;
                value = 0;
                digits = 0;
            }
            _ => return Err(format!("unexpected character (at {})", quote(&text[at..]))),
        }
    }

    if position < 3 {
        return Err("IPv4 address too short".to_owned());
    }

    octets[3] = value as u8;
    Ok(octets.into())
}

fn parse_v6(text: &str) -> Result<Ipv6Addr, String> {
    let mut groups: Vec<u16> = Vec::new();
    let mut ellipsis = None;
    let mut rest = text;
    let at = |rest: &str| quote(rest);

    if let Some(after) = rest.strip_prefix("::") {
        ellipsis = Some(0);
        rest = after;
    }

    while !rest.is_empty() && groups.len() < 8 {
        let length = rest.bytes().take_while(u8::is_ascii_hexdigit).count();

        if length > 4 {
            return Err(format!("each group must have 4 or less digits (at {})", at(rest)));
        }

        if length == 0 {
            return Err(format!(
                "each colon-separated field must have at least one digit (at {})",
                at(rest)
            ));
        }

        if rest[length..].starts_with('.') {
            if ellipsis.is_none() && groups.len() != 6 {
                return Err(format!(
                    "embedded IPv4 address must replace the final 2 fields of the address (at {})",
                    at(rest)
                ));
            }

            if groups.len() > 6 {
                return Err(format!(
                    "too many hex fields to fit an embedded IPv4 at the end of the address (at {})",
                    at(rest)
                ));
            }

            let [a, b, c, d] = parse_v4(rest)?.octets();
            groups.extend([u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])]);
            rest = "";
            break;
        }

        groups.push(u16::from_str_radix(&rest[..length], 16).unwrap_or_default());
        rest = &rest[length..];

        if rest.is_empty() {
            break;
        }

        let Some(after) = rest.strip_prefix(':') else {
            return Err(format!("unexpected character, want colon (at {})", at(rest)));
        };

        if after.is_empty() {
            return Err(format!(
                "colon must be followed by more characters (at {})",
                at(rest)
            ));
        }

        rest = after;

        if let Some(after) = rest.strip_prefix(':') {
            if ellipsis.is_some() {
                return Err(format!("multiple :: in address (at {})", at(rest)));
            }

            ellipsis = Some(groups.len());
            rest = after;
        }
    }

    finish_v6(groups, ellipsis, rest)
}

fn finish_v6(mut groups: Vec<u16>, ellipsis: Option<usize>, rest: &str) -> Result<Ipv6Addr, String> {
    if !rest.is_empty() {
        return Err(format!("trailing garbage after address (at {})", quote(rest)));
    }

    match ellipsis {
        None if groups.len() < 8 => return Err("address string too short".to_owned()),
        Some(_) if groups.len() == 8 => {
            return Err("the :: must expand to at least one field of zeros".to_owned());
        }
        Some(place) => {
            let zeros = vec![0; 8 - groups.len()];
            groups.splice(place..place, zeros);
        }
        None => {}
    }

    let groups: [u16; 8] = groups
        .try_into()
        .map_err(|_| "address string too short".to_owned())?;

    Ok(groups.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_as_the_standard_library_does() {
        for text in [
            "1.2.3.4",
            "::",
            "::1",
            "1::",
            "1:2:3:4:5:6:7:8",
            "fe80::1:0:0:1",
            "::1.2.3.4",
            "1::2.3.4.5",
        ] {
            assert_eq!(parse_address(text), Ok(Some(text.parse().unwrap())), "{text}");
        }

        for text in [
            "",
            "1",
            "1.2.3",
            "1:::2",
            "::1::",
            "1:2:3:4:5:6:7",
            "1:2:3:4:5:6:7::8",
            "12345::",
            "1:2",
        ] {
            assert!(
                parse_address(text).is_err() && text.parse::<IpAddr>().is_err(),
                "{text}"
            );
        }
    }

    #[test]
    fn masks() {
        for (range, expected) in [
            ("10.1.2.3/0", "0.0.0.0/0"),
            ("10.1.2.3/12", "10.0.0.0/12"),
            ("::1/128", "::1/128"),
        ] {
            assert_eq!(parse_cidr(range).unwrap().trunc().to_string(), expected);
        }
    }
}
