//! gRPC calls with encoded messages.
//!
//! tonic's client is generic over the messages of every method, and the compiler would build the whole stack for each of
//! them. Here it is built once, for bytes; only encoding and decoding depend on the message.

mod headers;
pub(crate) mod server;

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

/// Largest accepted response, in bytes. The runtime permits 16 MiB each for stdout and stderr of an exec.
const RESPONSE_MAX: usize = 32 << 20;
/// Time after the timeout of a call at which it ends in any case.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(5);

/// A channel to a Unix socket that connects when it is used.
pub fn unix(path: std::path::PathBuf) -> Channel {
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(tower::service_fn(
        move |_: http::Uri| {
            let path = path.clone();

            async move {
                tokio::net::UnixStream::connect(path)
                    .await
                    .map(hyper_util::rt::TokioIo::new)
            }
        },
    ))
}

/// Calls `method`, a path such as `/runtime.v1.RuntimeService/Version`, and returns the encoded response.
pub async fn unary(
    channel: Channel,
    method: &'static str,
    request: Vec<u8>,
    timeout: Duration,
) -> Result<Bytes, Status> {
    unary_request(channel, method, Request::new(request), timeout).await
}

/// Like [`unary`], with a request that has metadata.
pub async fn unary_request(
    channel: Channel,
    method: &'static str,
    mut request: Request<Vec<u8>>,
    timeout: Duration,
) -> Result<Bytes, Status> {
    // The server and the channel enforce this timeout until the response begins. The one below applies to the rest.
    let began = tokio::time::Instant::now();
    request.set_timeout(timeout);

    let call = async {
        let mut client = client(channel).await?;

        client
            .unary(request, PathAndQuery::from_static(method), RawCodec)
            .await
    };

    match tokio::time::timeout(timeout.saturating_add(TIMEOUT_MARGIN), call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        // The channel reports its timeout as a cancellation.
        Ok(Err(status)) if status.code() != Code::Cancelled || began.elapsed() < timeout => Err(status),
        _ => Err(Status::deadline_exceeded("context deadline exceeded")),
    }
}

/// Calls a method that returns a stream of encoded messages.
pub async fn server_streaming(
    channel: Channel,
    method: &'static str,
    request: Vec<u8>,
) -> Result<Streaming<Bytes>, Status> {
    let mut client = client(channel).await?;
    let path = PathAndQuery::from_static(method);

    client
        .server_streaming(Request::new(request), path, RawCodec)
        .await
        .map(tonic::Response::into_inner)
}

/// Calls a method that takes and returns streams of encoded messages.
pub async fn streaming(
    channel: Channel,
    method: &'static str,
    request: Request<tokio_stream::wrappers::ReceiverStream<Vec<u8>>>,
) -> Result<Streaming<Bytes>, Status> {
    let mut client = client(channel).await?;

    client
        .streaming(request, PathAndQuery::from_static(method), RawCodec)
        .await
        .map(tonic::Response::into_inner)
}

/// Decodes a response.
pub fn decode<M: Message + Default>(response: Bytes) -> Result<M, Status> {
    M::decode(response).map_err(|error| Status::internal(format!("cannot decode the response: {error}")))
}

async fn client(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(RESPONSE_MAX);

    client
        .ready()
        .await
        .map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;

    Ok(client)
}

/// Passes messages on as they are.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The code was Cancelled, so a liveness probe whose command hung had an unknown result and restarted nothing.
    #[tokio::test]
    async fn a_call_without_an_answer_exceeds_its_deadline() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let _silent = tokio::net::UnixListener::bind(&path).unwrap();
        let answer = unary(unix(path), "/test/Hang", Vec::new(), Duration::from_millis(50)).await;
        assert_eq!(answer.unwrap_err().code(), Code::DeadlineExceeded);
    }
}
