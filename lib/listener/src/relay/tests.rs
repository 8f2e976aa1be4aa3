//! Resets need real sockets. The limits of time are tested with pipes in memory, while the time is paused.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};

use super::{LINGER_MAX, LINGER_MIN, linger, relay, relay_to_server};

const BYTES: usize = 1 << 20;

/// A peer with a small receive buffer, so that what it has not read waits at the other socket.
async fn slow_peer() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(32 << 10).unwrap();
    let peer = socket.connect(listener.local_addr().unwrap()).await.unwrap();
    peer.set_nodelay(true).unwrap();
    (peer, listener.accept().await.unwrap().0)
}

/// Sends a ping before each read, and counts what arrives.
async fn read_with_pings(mut peer: TcpStream) -> usize {
    let mut buffer = vec![0; 16 << 10];
    let mut received = 0;

    loop {
        let _ = peer.write_all(b"ping").await;
        tokio::task::yield_now().await;

        match peer.read(&mut buffer).await {
            Ok(count @ 1..) => received += count,
            _ => return received,
        }
    }
}

/// The relay once ended when a ping could not be passed on, or when the server had closed, and the next ping reset the
/// connection with the end of the output.
#[tokio::test]
async fn a_slow_reader_that_pings_gets_all_that_a_closed_peer_has_sent() {
    for way in ["download", "upload", "from a server"] {
        let (peer, socket) = slow_peer().await;
        let (mut sender, pipe) = duplex(BYTES);
        sender.write_all(&vec![7; BYTES]).await.unwrap();
        drop(sender);

        let relaying = match way {
            "download" => tokio::spawn(relay(socket, pipe)),
            "upload" => tokio::spawn(relay(pipe, socket)),
            _ => tokio::spawn(relay_to_server(socket, pipe)),
        };

        assert_eq!(read_with_pings(peer).await, BYTES, "{way}");
        relaying.await.unwrap();
    }
}

#[tokio::test]
async fn a_lingering_socket_delivers_what_was_written() {
    let (peer, mut socket) = slow_peer().await;

    let writing = async move {
        socket.write_all(&vec![7; BYTES]).await.unwrap();
        linger(socket, BYTES as u64).await;
    };

    assert_eq!(tokio::join!(read_with_pings(peer), writing).0, BYTES);
}

#[tokio::test(start_paused = true)]
async fn a_half_closed_stream_lasts_while_it_is_used() {
    let (mut client, one) = duplex(64);
    let (mut server, other) = duplex(64);
    let relaying = tokio::spawn(relay(one, other));
    client.shutdown().await.unwrap();
    assert_eq!(server.read(&mut [0]).await.unwrap(), 0);

    for byte in 0..5 {
        sleep(LINGER_MAX / 2).await;
        server.write_u8(byte).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), byte);
    }

    let began = Instant::now();
    relaying.await.unwrap();
    assert_eq!(began.elapsed(), LINGER_MAX);
}

#[tokio::test(start_paused = true)]
async fn the_time_for_closing_grows_with_the_output_up_to_a_limit() {
    for (sent_bytes, limit) in [
        (0, LINGER_MIN),
        (60 << 10, LINGER_MIN + Duration::from_secs(60)),
        (u64::MAX, LINGER_MAX),
    ] {
        let (mut peer, stream) = duplex(64 << 10);
        let began = Instant::now();

        // The peer never reads or closes, and sends as much as it can.
        let sending = async { while peer.write_all(&[0; 4096]).await.is_ok() {} };
        tokio::join!(linger(stream, sent_bytes), sending);
        assert_eq!(began.elapsed(), limit);
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_only_writes_learns_that_its_client_is_gone() {
    let (client, one) = duplex(64);
    let (mut server, other) = duplex(64);
    let began = Instant::now();
    tokio::spawn(relay(one, other));
    drop(client);

    while server.write_all(b"event").await.is_ok() {
        sleep(Duration::from_secs(1)).await;
    }

    assert!(began.elapsed() <= 2 * LINGER_MIN, "{:?}", began.elapsed());
}
