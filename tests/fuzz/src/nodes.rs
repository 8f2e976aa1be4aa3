//! Data that a node reads from the network and from a container runtime: DNS, streams, logs.

use std::net::IpAddr;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use netproxy::dns::{self, DnsZone, QueryOutcome, ServiceRecords};
use netproxy::model::{Protocol, ServiceId};
use nodeagent::logs::line;
use nodeagent::server::channels::{self, ChannelProtocol, ClientMessage};
use nodeagent::server::spdy::frame::{SpdyEncoder, SpdyFrame};
use tokio_tungstenite::tungstenite::Message;

/// A DNS query.
pub fn dns(data: &[u8]) {
    static ZONE: LazyLock<DnsZone> = LazyLock::new(|| {
        let mut zone = DnsZone::new("cluster.local");

        let records = ServiceRecords {
            addresses: vec![IpAddr::from([10, 96, 0, 1])],
            ports: vec![("http".into(), Protocol::Tcp, 80)],
            ..ServiceRecords::default()
        };

        zone.set_service(
            &ServiceId {
                namespace: "ns".into(),
                name: "web".into(),
            },
            Some(records),
        );

        let external = ServiceRecords {
            external_name: Some("example.com".into()),
            ..ServiceRecords::default()
        };

        zone.set_service(
            &ServiceId {
                namespace: "ns".into(),
                name: "far".into(),
            },
            Some(external),
        );

        zone
    });

    for (datagram, bytes_max) in [(true, 1232), (false, 65_535)] {
        if let QueryOutcome::Reply(reply) = dns::answer(&ZONE, data, datagram) {
            assert!(reply.len() <= bytes_max, "{} bytes", reply.len());
            assert_eq!(reply[..2], data[..2], "the id of the query");
            assert_ne!(reply[2] & 0x80, 0, "the reply bit");
        }
    }
}

/// The bytes of a SPDY connection, decoded at once and byte by byte.
pub fn spdy(data: &[u8]) {
    let at_once = frames(&mut BytesMut::from(data));
    let mut input = BytesMut::new();
    let mut one_by_one = Vec::new();

    for byte in data {
        input.extend_from_slice(&[*byte]);

        match SpdyFrame::decode(&mut input) {
            Ok(Some(frame)) => one_by_one.push(frame),
            Ok(None) => {}
            Err(_) => break,
        }
    }

    // A frame with an invalid length ends the connection, even if other data came with it.
    let common = at_once.len().min(one_by_one.len());
    assert_eq!(at_once[..common], one_by_one[..common]);

    for frame in at_once {
        if matches!(
            frame,
            SpdyFrame::Data { .. } | SpdyFrame::Reset { .. } | SpdyFrame::Ping(_) | SpdyFrame::GoAway
        ) {
            let mut out = BytesMut::new();
            SpdyEncoder::default().encode(&frame, &mut out);
            assert_eq!(frames(&mut out), [frame]);
        }
    }
}

fn frames(input: &mut BytesMut) -> Vec<SpdyFrame> {
    std::iter::from_fn(|| SpdyFrame::decode(input).ok().flatten()).collect()
}

/// A message in each channel protocol.
pub fn channels(data: &[u8]) {
    for name in channels::KNOWN {
        let protocol = ChannelProtocol::named(name);
        protocol.read(Message::Binary(Bytes::copy_from_slice(data)));

        if let Ok(text) = std::str::from_utf8(data) {
            protocol.read(Message::Text(text.into()));
        }

        for channel in 0..5 {
            let read = protocol.read(protocol.write(channel, data));

            assert_eq!(
                read,
                ClientMessage::Data(channel, Bytes::copy_from_slice(data)),
                "{name}"
            );
        }
    }

    channels::status_text(data);
}

/// A line of a container log.
pub fn log_line(data: &[u8]) {
    if let Some(read) = line::parse(data) {
        let stream = if read.stream == line::LogStream::Stdout {
            "stdout"
        } else {
            "stderr"
        };

        let mut again =
            format!("{} {stream} {} ", read.time, if read.partial { "P" } else { "F" }).into_bytes();

        again.extend_from_slice(read.text);
        again.push(b'\n');
        assert_eq!(line::parse(&again), Some(read));
    }
}

/// The response of a backend to the ingress proxy has one reading, however the network splits it.
pub fn backend_response(bytes: &[u8]) {
    let whole = ingress::decode_response(bytes, usize::MAX);

    // The proxy does not wait for the end of longer trailers, but accepts them if they arrive at once.
    if bytes.len() <= 16 << 10 {
        for size in [1 + bytes.len() / 200, 7 + bytes.len() / 3] {
            assert_eq!(
                ingress::decode_response(bytes, size),
                whole,
                "in pieces of {size} bytes"
            );
        }
    }
}
