//! Restarts of a process against a fake of systemd's store of descriptors.

use std::io::Read as _;
use std::net::TcpStream;
use std::os::fd::IntoRawFd as _;

use super::*;

struct FakeSystemd {
    name: String,
    socket: UnixDatagram,
    held: Vec<OwnedFd>,
}

impl FakeSystemd {
    fn start(test: &str) -> Self {
        let name = format!("kontiki-test-{}-{test}", std::process::id());
        let address = unix::SocketAddr::from_abstract_name(&name).unwrap();
        let socket = UnixDatagram::bind_addr(&address).unwrap();
        socket.set_nonblocking(true).unwrap();

        Self {
            name,
            socket,
            held: Vec::new(),
        }
    }

    /// The sockets that it holds after all waiting messages.
    fn keys(&mut self) -> Vec<SocketKey> {
        while let Ok((message, descriptor)) = receive(&self.socket) {
            match message.as_str() {
                "FDSTORE=1\nFDNAME=listener" => self.held.push(descriptor.unwrap()),
                "FDSTOREREMOVE=1\nFDNAME=listener" => self.held.clear(),
                other => panic!("systemd does not know {other}"),
            }
        }

        self.held.iter().map(|held| key_of(held).unwrap()).collect()
    }

    fn start_process(&mut self) -> SocketStore {
        self.keys();
        let mut store = SocketStore::open(&format!("@{}", self.name)).unwrap();

        let passed = self
            .held
            .iter()
            .map(|held| held.try_clone().unwrap().into_raw_fd());

        store.adopt(passed);
        store
    }
}

fn add_new_listener(store: &mut SocketStore) -> SocketKey {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    store.add(&listener);
    (Protocol::Tcp, listener.local_addr().unwrap())
}

#[test]
fn the_next_process_serves_the_clients_that_came_between_two() {
    let mut systemd = FakeSystemd::start("between");
    let mut first = systemd.start_process();
    let stream_key = add_new_listener(&mut first);
    let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
    let datagram_key = (Protocol::Udp, datagrams.local_addr().unwrap());
    first.add(&datagrams);
    drop((first, datagrams));

    let mut client = TcpStream::connect(stream_key.1).unwrap();
    io::Write::write_all(&mut client, b"request").unwrap();
    let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    sender.send_to(b"a query", datagram_key.1).unwrap();

    let mut second = systemd.start_process();
    let mut received = [0; 7];

    let listener = TcpListener::from(second.claim(stream_key).unwrap());
    listener.accept().unwrap().0.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"request");

    let socket = UdpSocket::from(second.claim(datagram_key).unwrap());
    socket.recv(&mut received).unwrap();
    assert_eq!(&received, b"a query");
}

#[test]
fn systemd_closes_only_the_sockets_that_are_no_longer_used() {
    let mut systemd = FakeSystemd::start("unused");
    let mut first = systemd.start_process();
    let used = add_new_listener(&mut first);
    let unused = add_new_listener(&mut first);
    drop(first);
    assert_eq!(systemd.keys(), [used, unused]);

    let mut second = systemd.start_process();
    assert!(second.claim(used).is_some());
    second.retain(|_, held| held.is_claimed);

    assert_eq!(systemd.keys(), [used]);
    assert!(second.claim(unused).is_none());
}
