//! Serves gRPC calls on the Unix sockets of the agent.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{UnixListener, UnixStream};
use tonic::{Request, Response, Status};

use super::{RawCodec, headers};

/// Size limit of a request. Those of all methods consist of a few names.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Calls at a time on one connection. The client queues further ones.
const CALLS_MAX: u32 = 16;
/// Connections that a socket serves at a time. Further ones wait.
const CONNECTIONS_MAX: usize = 64;
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// Returns the encoded response for the path of a method and its encoded request.
pub(crate) type UnaryService =
    Arc<dyn Fn(String, Bytes) -> BoxFuture<'static, Result<Vec<u8>, Status>> + Send + Sync>;

/// The encoded messages of a response.
pub(crate) type ResponseStream = BoxStream<'static, Result<Vec<u8>, Status>>;

/// Like [`UnaryService`], for responses with any number of messages.
pub(crate) type StreamingService =
    Arc<dyn Fn(String, Bytes) -> BoxFuture<'static, Result<ResponseStream, Status>> + Send + Sync>;

/// Returns the response of a unary method, which on the wire is a stream of one message.
pub(crate) fn single(message: Vec<u8>) -> ResponseStream {
    futures::stream::iter([Ok(message)]).boxed()
}

/// Returns the same methods in the general form.
pub(crate) fn streaming(methods: UnaryService) -> StreamingService {
    Arc::new(move |method, request| {
        methods(method, request)
            .map(|response| response.map(single))
            .boxed()
    })
}

/// Serves a socket until it is dropped. Returns only if the socket cannot be created.
pub(crate) async fn listen(path: &Path, methods: StreamingService) -> io::Error {
    // An earlier agent has left it.
    let _ = std::fs::remove_file(path);

    let listener = match UnixListener::bind(path) {
        Ok(listener) => listener,
        Err(error) => return error,
    };

    let mut connections = FuturesUnordered::new();

    loop {
        tokio::select! {
            Some(()) = connections.next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => connections.push(serve_streams(stream, Arc::clone(&methods)).boxed()),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

/// Serves a connection until it ends.
pub(crate) async fn serve(stream: UnixStream, methods: UnaryService) {
    serve_streams(stream, streaming(methods)).await;
}

async fn serve_streams(stream: UnixStream, methods: StreamingService) {
    let (from_client, to_client) = stream.into_split();
    let (rewritten, to_server) = tokio::io::duplex(REQUEST_BYTES_MAX);
    let service = hyper::service::service_fn(move |request| call(Arc::clone(&methods), request));
    let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());

    let connection = builder
        .max_concurrent_streams(CALLS_MAX)
        .serve_connection(TokioIo::new(tokio::io::join(rewritten, to_client)), service);

    let ended = tokio::select! {
        ended = connection => ended.map_err(io::Error::other),
        ended = headers::rewrite(from_client, to_server) => ended,
    };

    if let Some(error) = ended
        .err()
        .filter(|error| error.kind() != io::ErrorKind::UnexpectedEof)
    {
        tracing::debug!(%error, "a gRPC connection has failed");
    }
}

/// Returns the error for a method that the socket does not have.
pub(crate) fn unknown(method: &str) -> Status {
    Status::unimplemented(format!("unknown method {method}"))
}

async fn call(
    methods: StreamingService,
    request: http::Request<Incoming>,
) -> Result<http::Response<tonic::body::Body>, Infallible> {
    let method = request.uri().path().to_owned();

    let service = tower::service_fn(move |request: Request<Bytes>| {
        let response = methods(method.clone(), request.into_inner());
        async move { response.await.map(Response::new) }
    });

    let mut server = tonic::server::Grpc::new(RawCodec).max_decoding_message_size(REQUEST_BYTES_MAX);
    Ok(server.server_streaming(service, request).await)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::{unary, unix};

    /// The client compresses its headers, and the responses exceed the window of HTTP/2.
    #[tokio::test]
    async fn one_connection_serves_several_methods_with_large_responses() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("socket");
        let listener = tokio::net::UnixListener::bind(&path).expect("bound");

        let methods: UnaryService = Arc::new(|method, request| {
            let response = match method.as_str() {
                "/v1.Test/Repeat" => Ok(request.repeat(1 << 20)),
                _ => Err(unknown(&method)),
            };

            std::future::ready(response).boxed()
        });

        tokio::spawn(async move { serve(listener.accept().await.expect("a client").0, methods).await });
        let channel = unix(path);
        let call = |method, request| unary(channel.clone(), method, request, Duration::from_secs(100));

        for _ in 0..2 {
            assert_eq!(
                call("/v1.Test/Repeat", vec![7; 3])
                    .await
                    .expect("a response")
                    .len(),
                3 << 20
            );

            let refused = call("/v1.Test/Other", Vec::new()).await.expect_err("unknown");
            assert_eq!(refused.message(), "unknown method /v1.Test/Other");
        }

        let refused = call("/v1.Test/Repeat", vec![0; REQUEST_BYTES_MAX + 1])
            .await
            .expect_err("too large");

        assert_eq!(refused.code(), tonic::Code::OutOfRange);
    }
}
