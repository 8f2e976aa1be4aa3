//! The end of exec and attach, with both protocols of a client. The test also plays the runtime, over a real socket.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use nodeagent::server::spdy::frame::{SpdyEncoder, SpdyFrame};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::pki::API_SERVER;
use super::server::ServedAgent;
use super::single_threaded;

/// The ids of the streams, in the order in which clients open them.
const ERROR: u32 = 1;
const STDIN: u32 = 3;
const STDOUT: u32 = 5;
const SUCCESS: &str = r#"{"status":"Success"}"#;
const CHUNK: usize = 32 << 10;
/// A peer that is silent for this time counts as blocked. If it was only slow, the test proves less, and still passes.
const BLOCKED: Duration = Duration::from_millis(300);

type Tls = tokio_rustls::client::TlsStream<TcpStream>;

/// One end of a connection with SPDY.
struct Spdy<S>(S, BytesMut, SpdyEncoder);

enum Client {
    Spdy(Box<Spdy<Tls>>),
    WebSocket(Box<WebSocketStream<Tls>>),
}

/// What a client has got at the end.
#[derive(Default)]
struct Received {
    stdout: usize,
    status: String,
    pongs: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Spdy<S> {
    async fn after_head(mut stream: S) -> Self {
        let mut head = Vec::new();

        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.expect("a head"));
        }

        Self(stream, BytesMut::new(), SpdyEncoder::default())
    }

    async fn send(&mut self, frame: &SpdyFrame) {
        let mut bytes = BytesMut::new();
        self.2.encode(frame, &mut bytes);
        self.0.write_all(&bytes).await.expect("sent");
        self.0.flush().await.expect("sent");
    }

    async fn next(&mut self) -> Option<SpdyFrame> {
        loop {
            if let Some(frame) = SpdyFrame::decode(&mut self.1).expect("valid frames") {
                return Some(frame);
            }

            self.1.reserve(CHUNK);

            let Ok(1..) = self.0.read_buf(&mut self.1).await else {
                return None;
            };
        }
    }
}

fn data(stream: u32, data: impl Into<Bytes>) -> SpdyFrame {
    SpdyFrame::Data {
        stream,
        fin: false,
        data: data.into(),
    }
}

impl Client {
    async fn open(served: &ServedAgent, path: &str, is_websocket: bool) -> Self {
        let mut stream = served.pki.connect(&served.address, Some(API_SERVER)).await;
        let path = format!("/{path}/default/web/a?command=x&input=1&output=1");

        if is_websocket {
            let mut request = format!("wss://node{path}")
                .into_client_request()
                .expect("a request");

            let protocol = "v5.channel.k8s.io".parse().expect("a value");
            request.headers_mut().insert("sec-websocket-protocol", protocol);

            let (socket, _) = tokio_tungstenite::client_async(request, stream)
                .await
                .expect("an upgrade");

            return Self::WebSocket(Box::new(socket));
        }

        let head =
            format!("POST {path} HTTP/1.1\r\nhost: node\r\nconnection: Upgrade\r\nupgrade: SPDY/3.1\r\n\r\n");

        stream.write_all(head.as_bytes()).await.expect("sent");
        let mut spdy = Spdy::after_head(stream).await;

        for stream in [ERROR, STDIN, STDOUT] {
            spdy.send(&SpdyFrame::Open {
                stream,
                fin: false,
                headers: Vec::new(),
            })
            .await;
        }

        Self::Spdy(Box::new(spdy))
    }

    async fn ping(&mut self) {
        match self {
            Self::Spdy(spdy) => spdy.send(&SpdyFrame::Ping(7)).await,
            Self::WebSocket(socket) => socket.send(Message::Ping(Bytes::new())).await.expect("sent"),
        }
    }

    async fn write(&mut self, bytes: usize) {
        match self {
            Self::Spdy(spdy) => spdy.send(&data(STDIN, vec![0; bytes])).await,
            // The first byte is the channel.
            Self::WebSocket(socket) => socket
                .send(Message::binary(vec![0; 1 + bytes]))
                .await
                .expect("sent"),
        }
    }

    /// Reads to the end, and calls `ping` after each piece of output if `pings` is set.
    async fn read(mut self, pings: bool) -> Received {
        let mut received = Received::default();

        loop {
            let before = received.stdout;

            match &mut self {
                Self::Spdy(spdy) => match spdy.next().await {
                    Some(SpdyFrame::Data {
                        stream: STDOUT, data, ..
                    }) => received.stdout += data.len(),
                    Some(SpdyFrame::Data { data, .. }) => received.status += &String::from_utf8_lossy(&data),
                    Some(SpdyFrame::Ping(7)) => received.pongs += 1,
                    Some(_) => {}
                    None => return received,
                },
                Self::WebSocket(socket) => match socket.next().await {
                    Some(Ok(Message::Binary(data))) if data[0] == 1 => received.stdout += data.len() - 1,
                    Some(Ok(Message::Binary(data))) => {
                        received.status += &String::from_utf8_lossy(&data[1..])
                    }
                    Some(Ok(Message::Pong(_))) => received.pongs += 1,
                    _ => return received,
                },
            }

            if pings && received.stdout > before {
                self.ping().await;
            }
        }
    }
}

/// A client, and the runtime after it has accepted the streams.
async fn session(served: &ServedAgent, path: &str, is_websocket: bool) -> (Client, Spdy<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");

    served.bench.runtime.stream_from(&format!(
        "http://{}/token",
        listener.local_addr().expect("an address")
    ));

    let runtime = async {
        let mut runtime = Spdy::after_head(listener.accept().await.expect("a connection").0).await;

        let answer =
            "HTTP/1.1 101 Switching Protocols\r\nX-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\n";

        runtime.0.write_all(answer.as_bytes()).await.expect("sent");

        for stream in [ERROR, STDIN, STDOUT] {
            assert!(matches!(runtime.next().await, Some(SpdyFrame::Open { .. })));
            runtime.send(&SpdyFrame::Accepted { stream, fin: false }).await;
        }

        runtime
    };

    tokio::join!(Client::open(served, path, is_websocket), runtime)
}

/// Writes output until all buffers up to the client are full, then the status, and closes as containerd does.
async fn fill_and_exit(mut runtime: Spdy<TcpStream>) -> usize {
    sockopt::set_socket_send_buffer_size(&runtime.0, 64 << 10).expect("a small buffer");
    let mut unsent = BytesMut::new();
    let mut bytes = 0;

    loop {
        runtime.2.encode(&data(STDOUT, vec![7; CHUNK]), &mut unsent);
        bytes += CHUNK;

        if timeout(BLOCKED, runtime.0.write_all_buf(&mut unsent))
            .await
            .is_err()
        {
            break;
        }
    }

    sockopt::set_socket_send_buffer_size(&runtime.0, 200 << 10).expect("room for the rest");
    runtime.0.write_all_buf(&mut unsent).await.expect("sent");
    runtime.send(&data(ERROR, SUCCESS)).await;

    runtime
        .send(&SpdyFrame::Reset {
            stream: ERROR,
            status: 5,
        })
        .await;

    bytes
}

/// A ping or input once reset the closed socket of the runtime, and later that of the agent, each with the end of the output.
#[test]
fn a_slow_client_gets_the_output_of_a_command_that_has_exited() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;

        for (path, is_websocket) in [("exec", false), ("attach", true)] {
            let (mut client, runtime) = session(&served, path, is_websocket).await;
            let sent = fill_and_exit(runtime).await;
            client.ping().await;
            client.write(10).await;
            tokio::time::sleep(BLOCKED).await;
            let received = client.read(true).await;

            assert_eq!(
                (received.stdout, received.status.trim()),
                (sent, SUCCESS),
                "{path}"
            );

            assert!(received.pongs > 0, "{path}");
        }

        served.agent.stop().await;
    });
}

/// Clients take an empty error stream for success.
#[test]
fn a_session_without_a_status_fails() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;

        for (is_websocket, resets) in [(false, false), (false, true), (true, false), (true, true)] {
            let (client, mut runtime) = session(&served, "exec", is_websocket).await;
            runtime.send(&data(STDOUT, "part")).await;

            if resets {
                runtime
                    .send(&SpdyFrame::Reset {
                        stream: ERROR,
                        status: 5,
                    })
                    .await;
            }

            drop(runtime);
            let received = client.read(false).await;
            let status: json_tree::Value = serde_json::from_str(&received.status).expect("one Status");
            assert_eq!((received.stdout, status["status"].as_str()), (4, Some("Failure")));
        }

        // A cut behind the agent leaves this beginning.
        let (Client::Spdy(mut client), _runtime) = session(&served, "exec", false).await else {
            panic!("SPDY")
        };

        assert_eq!(
            client.next().await,
            Some(SpdyFrame::Accepted {
                stream: ERROR,
                fin: false
            })
        );

        assert_eq!(client.next().await, Some(data(ERROR, " ")));
        served.agent.stop().await;
    });
}

/// The runtime must be able to read all that it gets, and gets all input of a client that has left.
#[test]
fn input_waits_for_a_slow_process() {
    const BYTES: usize = 3 << 20;

    single_threaded().block_on(async {
        let served = ServedAgent::start().await;

        for is_websocket in [false, true] {
            let (mut client, mut runtime) = session(&served, "exec", is_websocket).await;

            let writing = async move {
                client.write(BYTES).await;

                match &mut client {
                    Client::Spdy(spdy) => spdy.0.shutdown().await.expect("closed"),
                    Client::WebSocket(socket) => socket.send(Message::Close(None)).await.expect("closed"),
                }

                client.read(false).await
            };

            let reading = async {
                let mut queue = Vec::new();

                while let Ok(frame) = timeout(BLOCKED, runtime.next()).await {
                    queue.insert(0, frame.expect("an open connection"));
                }

                assert!(
                    queue
                        .iter()
                        .filter(|frame| matches!(frame, SpdyFrame::Data { .. }))
                        .count()
                        <= 32
                );

                let mut bytes = 0;

                while let Some(frame) = if queue.is_empty() {
                    runtime.next().await
                } else {
                    queue.pop()
                } {
                    match frame {
                        SpdyFrame::Data {
                            stream: STDIN, data, ..
                        } => bytes += data.len(),
                        ping => runtime.send(&ping).await,
                    }
                }

                bytes
            };

            let (received, bytes) = tokio::join!(writing, reading);
            assert_eq!(bytes, BYTES);
            assert_eq!(received.pongs > 0, is_websocket, "progress of the input");
        }

        served.agent.stop().await;
    });
}

/// client-go gives up after a minute without a pong, and the answer to a ping waits behind the output.
#[test]
fn a_websocket_gets_pongs_within_its_output() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;
        let (client, mut runtime) = session(&served, "exec", true).await;

        let writing = async move {
            runtime.send(&data(STDOUT, vec![7; 256 << 10])).await;
            runtime.send(&data(ERROR, SUCCESS)).await;
        };

        let received = tokio::join!(client.read(false), writing).0;

        assert_eq!(
            (received.stdout, received.pongs, &*received.status),
            (256 << 10, 4, SUCCESS)
        );

        served.agent.stop().await;
    });
}
