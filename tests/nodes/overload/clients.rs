//! The clients that cause the load, and the tally of their responses. A client repeats requests, or leaves responses unread.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tests::api::ApiAccess;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};

use super::cluster::OverloadedCluster;

pub const JSON: &str = "application/json";
/// Stands in the tally for a connection that could not be opened, or that broke before the head of a response that is held.
pub const NO_CONNECTION: u16 = 0;
/// The bystanders have 127.0.0.1.
const SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Without a pause after cheap responses, the clients would take the cores from the server.
const PAUSE: Duration = Duration::from_millis(100);
const IMPATIENCE: Duration = Duration::from_secs(1);
/// The pause of a client whose watch or download was refused.
const RETRY: Duration = Duration::from_secs(5);
/// In the long form, the reads of a party have this time before it leaves responses unread.
pub const READING: Duration = Duration::from_secs(15);
const UNREAD_BUFFER_BYTES: u32 = 4096;

/// The clients of one role.
pub struct Load {
    role: &'static str,
    expected: &'static [u16],
    inputs: BTreeSet<&'static str>,
    clients: Vec<BoxFuture<'static, ()>>,
    pub tally: ResponseCounts,
    /// When the clients begin that do not read. They use up the share of their party, so its other requests are then refused.
    pub unread_after: Duration,
}

/// The number of responses by input and status code.
#[derive(Clone, Default)]
pub struct ResponseCounts(Arc<Mutex<BTreeMap<(&'static str, u16), usize>>>);

#[derive(Clone)]
pub struct Input {
    name: &'static str,
    /// The method and the path.
    line: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

#[derive(Clone)]
pub struct OverloadClient {
    address: SocketAddr,
    source: Ipv4Addr,
    /// `None` for HTTP without TLS.
    access: Option<ApiAccess>,
    /// Each request has the next token, also across the clones of a client.
    tokens: Arc<(Vec<String>, AtomicUsize)>,
    pause: Duration,
    /// When the client closes its connection without waiting for the response.
    patience: Duration,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Load {
    /// Another status code than the expected ones means that an input has missed its handler, or broken it.
    pub fn new(role: &'static str, expected: &'static [u16]) -> Self {
        Self {
            role,
            expected,
            inputs: BTreeSet::new(),
            clients: Vec::new(),
            tally: ResponseCounts::default(),
            unread_after: Duration::ZERO,
        }
    }

    /// Adds clients that send the inputs in turn, each beginning with another one.
    pub fn repeat(&mut self, count: usize, client: &OverloadClient, mut inputs: Vec<Input>) {
        self.inputs.extend(inputs.iter().map(|input| input.name));

        for _ in 0..count {
            inputs.rotate_left(1);
            self.add(client.clone().repeat(inputs.clone(), self.tally.clone()));
        }
    }

    /// Sends each input once before the load. That shows that it reaches its handler, although its party may later be refused.
    pub async fn rehearse(&self, client: &OverloadClient, inputs: &[Input]) -> Result<()> {
        for input in inputs {
            let mut sender = client.connect(None).await?;

            client
                .exchange(&mut sender, input, &self.tally)
                .await
                .with_context(|| input.name)?;
        }

        Ok(())
    }

    /// Adds connections with HTTP/1.1, on each of which only the head of one response is read.
    pub fn hold_connections(&mut self, count: usize, client: &OverloadClient, input: &Input) {
        for _ in 0..count {
            let client = client.clone();
            let input = input.clone();
            let tally = self.tally.clone();

            self.add_unread(async move {
                let ask = || async {
                    let mut sender = client.connect(Some(UNREAD_BUFFER_BYTES)).await?;
                    Ok((client.send(&mut sender, &input).await?, sender))
                };

                hold(input.name, &tally, ask).await;
            });
        }
    }

    /// Adds connections with HTTP/2, on each of which only the heads of many responses are read.
    pub fn hold_streams(
        &mut self,
        [connections, streams]: [usize; 2],
        client: &OverloadClient,
        input: &Input,
    ) {
        for _ in 0..connections {
            let client = client.clone();
            let input = input.clone();
            let tally = self.tally.clone();

            self.add_unread(async move {
                let Ok(sender) = client.connect_http2().await else {
                    return tally.count(input.name, NO_CONNECTION);
                };

                let scheme = if client.access.is_some() { "https" } else { "http" };
                let origin = format!("{scheme}://{}", client.host(&input));

                let ask = || {
                    let sent = sender.clone().send_request(client.request(&input, &origin));
                    async { Ok((sent.await?, ())) }
                };

                let all: FuturesUnordered<_> = (0..streams).map(|_| hold(input.name, &tally, ask)).collect();
                all.count().await;
            });
        }
    }

    pub fn add(&mut self, client: impl Future<Output = ()> + Send + 'static) {
        self.clients.push(client.boxed());
    }

    fn add_unread(&mut self, client: impl Future<Output = ()> + Send + 'static) {
        let delay = self.unread_after;

        self.add(async move {
            tokio::time::sleep(delay).await;
            client.await;
        });
    }

    pub fn take_clients(&mut self) -> Vec<BoxFuture<'static, ()>> {
        std::mem::take(&mut self.clients)
    }

    /// Checks that the load has arrived. In the short form, a busy machine may leave time for only some of the inputs.
    pub fn check(&self, is_full: bool) -> Result<()> {
        let role = self.role;
        let tally = self.tally.0.lock().expect("no panic");

        for (name, code) in tally.keys() {
            ensure!(
                self.expected.contains(code),
                "{role}: \"{name}\" has missed its handler, or broken it: {code}"
            );
        }

        let is_handled = |code: &u16| !matches!(*code, NO_CONNECTION | 429 | 504);

        let handled: BTreeSet<&str> = tally
            .keys()
            .filter(|(_, code)| is_handled(code))
            .map(|(name, _)| *name)
            .collect();

        let missing: Vec<_> = self.inputs.difference(&handled).collect();

        ensure!(
            missing.is_empty() || (!is_full && !handled.is_empty()),
            "{role}: never handled: {missing:?}"
        );

        Ok(())
    }
}

impl std::fmt::Display for Load {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}: {:?}", self.role, self.tally.0.lock().expect("no panic"))
    }
}

impl ResponseCounts {
    pub fn count(&self, name: &'static str, code: u16) {
        *self.0.lock().expect("no panic").entry((name, code)).or_default() += 1;
    }
}

impl Input {
    pub fn new(name: &'static str, line: &str) -> Self {
        Self {
            name,
            line: line.to_owned(),
            headers: Vec::new(),
            body: Bytes::new(),
        }
    }

    pub fn path(&self) -> &str {
        self.line.split_once(' ').map_or("", |(_, path)| path)
    }

    pub fn with_header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub fn with_body(self, media: &str, body: String) -> Self {
        Self {
            body: body.into(),
            ..self.with_header("content-type", media)
        }
    }
}

impl OverloadClient {
    pub fn of_api(cluster: &OverloadedCluster, tokens: Vec<String>) -> Self {
        let access = Some(cluster.access.clone());
        let tokens = Arc::new((tokens, AtomicUsize::new(0)));

        Self {
            access,
            tokens,
            ..Self::plain(cluster.address)
        }
    }

    pub fn plain(address: SocketAddr) -> Self {
        Self {
            address,
            source: SOURCE,
            access: None,
            tokens: Arc::default(),
            pause: PAUSE,
            patience: Duration::MAX,
        }
    }

    pub fn with_source(self, source: Ipv4Addr) -> Self {
        Self { source, ..self }
    }

    pub fn without_pauses(self) -> Self {
        Self {
            pause: Duration::ZERO,
            ..self
        }
    }

    /// A client that leaves before a costly response is ready, and asks again.
    pub fn impatient(&self) -> Self {
        Self {
            patience: IMPATIENCE,
            ..self.clone()
        }
    }

    pub async fn dial(&self, buffer_bytes: Option<u32>) -> Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;

        buffer_bytes
            .map(|bytes| socket.set_recv_buffer_size(bytes))
            .transpose()?;

        socket.bind((self.source, 0).into())?;
        Ok(socket.connect(self.address).await?)
    }

    /// Opens a connection with HTTP/1.1.
    pub async fn connect(&self, buffer_bytes: Option<u32>) -> Result<http1::SendRequest<Full<Bytes>>> {
        let (sender, connection) = http1::handshake(self.open("http/1.1", buffer_bytes).await?).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    /// Returns the head of the response.
    pub async fn send(
        &self,
        sender: &mut http1::SendRequest<Full<Bytes>>,
        input: &Input,
    ) -> Result<Response<Incoming>> {
        sender.ready().await?;
        Ok(sender.send_request(self.request(input, "")).await?)
    }

    /// The server may close the connection of a body that it has refused.
    async fn repeat(self, inputs: Vec<Input>, tally: ResponseCounts) {
        let mut kept = None;

        for input in inputs.iter().cycle() {
            tokio::time::sleep(self.pause).await;

            let connected = match kept.take() {
                Some(sender) => Ok(sender),
                None => self.connect(None).await,
            };

            let Ok(mut sender) = connected else {
                tally.count(input.name, NO_CONNECTION);
                tokio::time::sleep(PAUSE).await;
                continue;
            };

            let exchange = self.exchange(&mut sender, input, &tally);
            let is_usable = matches!(tokio::time::timeout(self.patience, exchange).await, Ok(Ok(())));
            kept = is_usable.then_some(sender);
        }
    }

    async fn exchange(
        &self,
        sender: &mut http1::SendRequest<Full<Bytes>>,
        input: &Input,
        tally: &ResponseCounts,
    ) -> Result<()> {
        let mut response = self.send(sender, input).await?;
        tally.count(input.name, response.status().as_u16());
        while response.frame().await.transpose()?.is_some() {}
        Ok(())
    }

    async fn connect_http2(&self) -> Result<http2::SendRequest<Full<Bytes>>> {
        let stream = self.open("h2", None).await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());

        let (sender, connection) = builder
            .initial_stream_window_size(UNREAD_BUFFER_BYTES)
            .handshake(stream)
            .await?;

        tokio::spawn(connection);
        Ok(sender)
    }

    async fn open(&self, protocol: &str, buffer_bytes: Option<u32>) -> Result<TokioIo<Box<dyn Stream>>> {
        let tcp = self.dial(buffer_bytes).await?;

        Ok(TokioIo::new(match &self.access {
            Some(access) => Box::new(access.secure(tcp, &[protocol]).await?),
            None => Box::new(tcp),
        }))
    }

    fn request(&self, input: &Input, origin: &str) -> Request<Full<Bytes>> {
        let (method, path) = input.line.split_once(' ').expect("a method and a path");

        let mut request = Request::builder()
            .method(method)
            .uri(format!("{origin}{path}"))
            .header("host", self.host(input));

        for (name, value) in input.headers.iter().filter(|(name, _)| *name != "host") {
            request = request.header(*name, value);
        }

        let (tokens, turn) = &*self.tokens;

        if let Some(next) = turn.fetch_add(1, Ordering::Relaxed).checked_rem(tokens.len()) {
            request = request.header("authorization", format!("Bearer {}", tokens[next]));
        }

        request
            .body(Full::new(input.body.clone()))
            .expect("a valid request")
    }

    fn host(&self, input: &Input) -> String {
        let named = input.headers.iter().find(|(name, _)| *name == "host");
        named.map_or_else(|| self.address.to_string(), |(_, host)| host.clone())
    }
}

/// Asks until it is served, and then keeps the response, and the connection that it needs, without reading.
async fn hold<T, F>(name: &'static str, tally: &ResponseCounts, ask: impl Fn() -> F)
where
    F: Future<Output = Result<(Response<Incoming>, T)>>,
{
    loop {
        let answer = ask().await;

        let code = answer
            .as_ref()
            .map_or(NO_CONNECTION, |(response, _)| response.status().as_u16());

        tally.count(name, code);

        if code == 200 {
            std::future::pending::<()>().await;
        }

        drop(answer);
        tokio::time::sleep(RETRY).await;
    }
}
