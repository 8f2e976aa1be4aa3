//! Tunnels in memory, to an agent on loopback that sends back what it receives.

use super::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// Starts an agent that greets with `name`.
async fn agent(name: u8) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut reader, mut writer) = stream.split();
                writer.write_u8(name).await?;
                tokio::io::copy(&mut reader, &mut writer).await
            });
        }
    });

    address
}

/// Opens the tunnel of a node. Returns the tasks of the server and of the node.
async fn connect(tunnels: &Arc<AgentTunnels>, node: &'static str, agent: SocketAddr) -> [JoinHandle<()>; 2] {
    let (near, far) = tokio::io::duplex(64 << 10);
    let held = tunnels.clone();
    let server = tokio::spawn(async move { held.hold(node, TokioIo::new(near)).await });
    let serving = serve(TokioIo::new(far), agent);
    let ends = [server, tokio::spawn(async { drop(serving.await) })];

    while !tunnels.has(node) {
        tokio::task::yield_now().await;
    }

    ends
}

async fn greeting(tunnels: &AgentTunnels, node: &str) -> Result<u8, TunnelStreamError> {
    Ok(tunnels.open(node).await?.read_u8().await.unwrap())
}

#[tokio::test]
async fn a_node_has_one_tunnel_and_its_newest_counts() {
    let tunnels = Arc::new(AgentTunnels::default());
    let [first, _] = connect(&tunnels, "a", agent(1).await).await;
    connect(&tunnels, "b", agent(2).await).await;
    assert_eq!(greeting(&tunnels, "a").await, Ok(1));
    assert_eq!(greeting(&tunnels, "b").await, Ok(2));
    assert_eq!(greeting(&tunnels, "c").await, Err(TunnelStreamError::Absent));

    let [second, node] = connect(&tunnels, "a", agent(3).await).await;
    first.await.unwrap();
    assert_eq!(greeting(&tunnels, "a").await, Ok(3));
    node.abort();
    second.await.unwrap();
    assert!(!tunnels.has("a"));
}

#[tokio::test]
async fn a_stream_leads_to_the_agent_whatever_it_asks_for() {
    let (near, far) = tokio::io::duplex(4096);
    let other = agent(2).await;
    tokio::spawn(serve(TokioIo::new(far), agent(1).await));
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);

    let request = Request::connect(other.to_string())
        .body(Empty::<Bytes>::new())
        .unwrap();

    let stream = hyper::upgrade::on(sender.send_request(request).await.unwrap())
        .await
        .unwrap();

    assert_eq!(TokioIo::new(stream).read_u8().await.unwrap(), 1);

    let request = Request::get(format!("http://{other}/"))
        .body(Empty::new())
        .unwrap();

    assert_eq!(
        sender.send_request(request).await.unwrap().status(),
        StatusCode::METHOD_NOT_ALLOWED
    );
}

#[tokio::test]
async fn the_number_of_streams_is_limited() {
    let tunnels = Arc::new(AgentTunnels::default());
    let mut streams = Vec::new();
    connect(&tunnels, "a", agent(1).await).await;

    for _ in 0..STREAMS_MAX {
        streams.push(tunnels.open("a").await.unwrap());
    }

    assert_eq!(greeting(&tunnels, "a").await, Err(TunnelStreamError::Full));
    streams.pop();
    assert_eq!(greeting(&tunnels, "a").await, Ok(1));
}

#[tokio::test]
async fn a_stream_without_a_reader_stops_its_writer_and_no_other_stream() {
    // More than the windows and the largest buffers of two sockets.
    const BUFFERED_MAX: usize = 128 << 20;
    let tunnels = Arc::new(AgentTunnels::default());
    connect(&tunnels, "a", agent(1).await).await;
    let mut stalled = tunnels.open("a").await.unwrap();
    let piece = vec![7; 64 << 10];
    let mut written = 0;

    while let Ok(count) = tokio::time::timeout(Duration::from_millis(200), stalled.write(&piece)).await {
        written += count.unwrap();
        assert!(written < BUFFERED_MAX, "the tunnel has accepted {written} bytes");
    }

    assert_eq!(greeting(&tunnels, "a").await, Ok(1));
    let mut echo = vec![0; 1 + written];
    stalled.read_exact(&mut echo).await.unwrap();
    assert!(echo[1..].iter().all(|byte| *byte == 7));
}

#[tokio::test(start_paused = true)]
async fn both_ends_give_up_a_silent_tunnel() {
    let tunnels = AgentTunnels::default();
    let (near, _silent_node) = tokio::io::duplex(4096);
    tunnels.hold("a", TokioIo::new(near)).await;
    assert!(!tunnels.has("a"));

    let (mut silent_server, far) = tokio::io::duplex(4096);
    let empty_settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    silent_server
        .write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &empty_settings].concat())
        .await
        .unwrap();

    let ended = serve(TokioIo::new(far), SocketAddr::from(([127, 0, 0, 1], 0))).await;
    assert!(ended.is_err_and(|error| error.is_timeout()));
}
