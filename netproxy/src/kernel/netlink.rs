//! A netlink client that sends many requests in one system call and returns a result for each.
//!
//! The kernel processes requests while they are being sent. When the system call returns, the responses are already in
//! the socket's buffer, so nothing here blocks. A socket belongs to the network namespace of the thread that created
//! it, even if another thread uses it later.

use std::io;

use netlink_packet_core::{
    DefaultMessage, DefaultNla, Emitable as _, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader,
    NetlinkMessage, NetlinkPayload, Nla as _, NlasIterator,
};
use netlink_sys::{Socket, SocketAddr};

/// Maximum number of requests per system call. Their responses must fit into the socket's buffer, which has 200 KiB by
/// default; each response takes less than 1 KiB.
const REQUESTS_PER_CALL_MAX: usize = 64;

/// A netlink request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetlinkRequest {
    /// The type of the message.
    pub kind: u16,
    /// The flags of this request, in addition to those that every request has.
    pub flags: u16,
    /// The payload after the netlink header.
    pub body: Vec<u8>,
}

/// A netlink socket.
#[derive(Debug)]
pub struct Netlink {
    socket: Socket,
    sequence: u32,
    sent_bytes: u64,
}

impl Netlink {
    /// Opens a socket for `protocol` in the network namespace of the calling thread.
    ///
    /// # Errors
    /// The kernel does not support the protocol.
    pub fn open(protocol: i32) -> io::Result<Self> {
        let socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        socket.set_cap_ack(true)?;
        socket.set_nonblocking(true)?;

        Ok(Self {
            socket,
            sequence: 0,
            sent_bytes: 0,
        })
    }

    /// Asks the kernel to list only the objects that match the header of a request. An old one lists all.
    pub fn filter_lists(&mut self) {
        let _ = self.socket.set_netlink_strict_chk(true);
    }

    /// Returns the number of bytes sent.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// Sends requests in order and returns one result for each. A rejected request does not stop the following ones.
    ///
    /// # Errors
    /// The socket failed, or a request got no response.
    pub fn send_requests(&mut self, requests: &[NetlinkRequest]) -> io::Result<Vec<io::Result<()>>> {
        let mut outcomes = Vec::with_capacity(requests.len());

        for batch in requests.chunks(REQUESTS_PER_CALL_MAX) {
            let first = self.sequence.wrapping_add(1);
            let mut bytes = Vec::new();

            for request in batch {
                self.put(&mut bytes, request, NLM_F_ACK);
            }

            self.send(&bytes)?;
            let mut responses: Vec<Option<io::Result<()>>> = batch.iter().map(|_| None).collect();

            self.receive(|message| {
                let at = message.header.sequence_number.wrapping_sub(first) as usize;

                if let (NetlinkPayload::Error(error), Some(response)) =
                    (message.payload, responses.get_mut(at))
                {
                    *response = Some(if error.is_ack() {
                        Ok(())
                    } else {
                        Err(error.to_io())
                    });
                }
            })?;

            for response in responses {
                outcomes.push(response.ok_or_else(|| io::Error::other("no response from the kernel"))?);
            }
        }

        Ok(outcomes)
    }

    /// Sends a batch of requests between a `first` and a `last` message. The kernel executes all of them or none.
    ///
    /// # Errors
    /// The kernel rejected a request, and therefore the whole batch.
    pub fn send_transaction(
        &mut self,
        first: &NetlinkRequest,
        requests: &[NetlinkRequest],
        last: &NetlinkRequest,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        self.put(&mut bytes, first, 0);

        for request in requests {
            self.put(&mut bytes, request, 0);
        }

        // No acknowledgement is requested: the kernel responds to a rejected request in any case.
        self.put(&mut bytes, last, 0);
        self.send(&bytes)?;
        let mut rejection = None;

        self.receive(|message| {
            if let NetlinkPayload::Error(error) = message.payload
                && !error.is_ack()
            {
                rejection.get_or_insert_with(|| error.to_io());
            }
        })?;

        rejection.map_or(Ok(()), Err)
    }

    /// Sends a request and returns the payloads of the responses. If `everything` is set, the kernel lists all objects
    /// of the requested kind.
    ///
    /// # Errors
    /// The kernel rejected the request.
    pub fn query(&mut self, request: &NetlinkRequest, everything: bool) -> io::Result<Vec<Vec<u8>>> {
        let mut bytes = Vec::new();
        self.put(&mut bytes, request, if everything { NLM_F_DUMP } else { 0 });
        self.send(&bytes)?;
        let mut payloads = Vec::new();
        let mut rejection = None;

        self.receive(|message| match message.payload {
            NetlinkPayload::InnerMessage(inner) => payloads.push(inner.payload().to_vec()),
            NetlinkPayload::Error(error) if !error.is_ack() => rejection = Some(error.to_io()),
            _ => {}
        })?;

        rejection.map_or(Ok(payloads), Err)
    }

    /// Whether the kernel has any object of the requested kind. It lists only the first ones, and the socket is closed.
    ///
    /// # Errors
    /// The kernel rejected the request.
    pub fn has_any(mut self, request: &NetlinkRequest) -> io::Result<bool> {
        let mut bytes = Vec::new();
        self.put(&mut bytes, request, NLM_F_DUMP);
        self.send(&bytes)?;
        let (bytes, _) = self.socket.recv_from_full()?;
        let first = messages(&bytes).next().transpose()?;

        match first.map(|message| message.payload) {
            Some(NetlinkPayload::InnerMessage(_)) => Ok(true),
            Some(NetlinkPayload::Error(error)) if !error.is_ack() => Err(error.to_io()),
            _ => Ok(false),
        }
    }

    fn put(&mut self, bytes: &mut Vec<u8>, request: &NetlinkRequest, flags: u16) {
        self.sequence = self.sequence.wrapping_add(1);
        let mut header = NetlinkHeader::default();
        header.sequence_number = self.sequence;
        header.flags = NLM_F_REQUEST | request.flags | flags;

        let inner = DefaultMessage::new(request.kind, request.body.clone());
        let message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(inner));
        message.emit(bytes).expect("a request is smaller than 4 GiB");
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        // Discard unread responses to earlier requests.
        self.receive(|_| {})?;
        self.sent_bytes += bytes.len() as u64;
        let sent = self.socket.send(bytes, 0)?;
        assert_eq!(sent, bytes.len(), "netlink accepts a datagram as a whole");
        Ok(())
    }

    /// Passes all waiting messages to `take`. The kernel produces the next part of a long response when the previous
    /// one is read, so the response is complete when no message is waiting.
    fn receive(&mut self, mut take: impl FnMut(NetlinkMessage<DefaultMessage>)) -> io::Result<()> {
        loop {
            let bytes = match self.socket.recv_from_full() {
                Ok((bytes, _)) => bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };

            for message in messages(&bytes) {
                take(message?);
            }
        }
    }
}

/// Splits a datagram into messages.
pub fn messages(bytes: &[u8]) -> impl Iterator<Item = io::Result<NetlinkMessage<DefaultMessage>>> {
    let mut rest = bytes;

    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }

        let message = NetlinkMessage::<DefaultMessage>::deserialize(rest).map_err(io::Error::other);

        let length = message
            .as_ref()
            .map_or(rest.len(), |message| message.header.length as usize);

        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

/// Builds a payload: the header of the netlink family, followed by attributes.
#[derive(Debug, Default)]
pub struct NetlinkBody(pub Vec<u8>);

impl NetlinkBody {
    /// Creates a payload that starts with the header of the netlink family.
    pub fn new(header: &[u8]) -> Self {
        Self(header.to_vec())
    }

    /// Adds an attribute.
    pub fn with(mut self, kind: u16, value: &[u8]) -> Self {
        let attribute = DefaultNla::new(kind, value.to_vec());
        attribute
            .emit(&mut self.0)
            .expect("an attribute is smaller than 64 KiB");
        self
    }

    /// Adds an attribute that contains attributes.
    pub fn nested(self, kind: u16, inner: &Self) -> Self {
        self.with(kind | netlink_packet_core::NLA_F_NESTED, &inner.0)
    }

    /// Adds a 32-bit number in the byte order of the machine.
    pub fn number(self, kind: u16, value: u32) -> Self {
        self.with(kind, &value.to_ne_bytes())
    }

    /// Adds a 16-bit number in the byte order of the machine.
    pub fn short(self, kind: u16, value: u16) -> Self {
        self.with(kind, &value.to_ne_bytes())
    }

    /// Adds a zero-terminated string.
    pub fn text(self, kind: u16, value: &str) -> Self {
        self.with(kind, &[value.as_bytes(), &[0]].concat())
    }
}

/// Returns the value of the first attribute with the type `kind`.
pub fn attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    let mut all = NlasIterator::new(attributes).ok()?;
    let found = all.find(|attribute| attribute.kind_bare() == kind)?;
    Some(found.value())
}

/// Returns the value of an attribute that is a 32-bit number in the byte order of the machine.
pub fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    attribute(attributes, kind)?
        .try_into()
        .ok()
        .map(u32::from_ne_bytes)
}

/// Returns the value of an attribute that is a 16-bit number in the byte order of the machine.
pub fn short(attributes: &[u8], kind: u16) -> Option<u16> {
    attribute(attributes, kind)?
        .try_into()
        .ok()
        .map(u16::from_ne_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_decoded_as_they_were_encoded() {
        let inner = NetlinkBody::default().short(3, 7).text(4, "rr");
        let body = NetlinkBody::default().number(1, 9).nested(2, &inner);
        assert_eq!(number(&body.0, 1), Some(9));
        let nested = attribute(&body.0, 2).expect("the nested attribute");
        assert_eq!(short(nested, 3), Some(7));
        assert_eq!(attribute(nested, 4), Some(b"rr\0".as_slice()));
        assert_eq!(attribute(nested, 5), None);
        assert_eq!(number(nested, 3), None, "the attribute has another length");
    }

    #[test]
    fn the_kernel_responds_to_requests() {
        let mut netlink = Netlink::open(nix::libc::NETLINK_ROUTE).expect("every kernel supports rtnetlink");

        const GET_LINK: u16 = 18;

        let request = NetlinkRequest {
            kind: GET_LINK,
            flags: 0,
            body: vec![0; 16],
        };

        let links = netlink
            .query(&request, true)
            .expect("listing devices needs no permission");

        assert!(!links.is_empty(), "there is always a loopback device");
        let missing = NetlinkBody::new(&[0; 16]).text(3, "no-such-device");

        let rejection = netlink.query(
            &NetlinkRequest {
                kind: GET_LINK,
                flags: 0,
                body: missing.0,
            },
            false,
        );

        assert_eq!(
            rejection.expect_err("no such device").raw_os_error(),
            Some(nix::libc::ENODEV)
        );

        assert!(netlink.sent_bytes() > 64);
    }
}
