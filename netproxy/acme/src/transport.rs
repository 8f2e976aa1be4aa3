//! HTTPS to the authority, with limits of time and size. The client of instant-acme has neither, and knows no HTTP proxy.

use std::error::Error;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::RETRY_AFTER;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use jiff::{SignedDuration, Timestamp};

use crate::ledger::WEEK;

const REQUEST_MAX: Duration = Duration::from_secs(30);
/// A chain with 100 long names has 40 KB.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The connections of one order.
#[derive(Clone)]
pub struct AcmeTransport {
    client: reqwest::Client,
    retry: Arc<OnceLock<Timestamp>>,
}

impl AcmeTransport {
    pub fn new(roots: Option<&str>) -> Result<Self, String> {
        let mut builder = reqwest::Client::builder().https_only(true).timeout(REQUEST_MAX);

        if let Some(roots) = roots {
            let roots = reqwest::Certificate::from_pem_bundle(roots.as_bytes())
                .ok()
                .filter(|roots| !roots.is_empty());

            builder = builder.tls_certs_only(roots.ok_or(
                "the ConfigMap kube-system/acme-authority needs certificates in PEM in its key ca.crt",
            )?);
        }

        let builder = dialer::proxy::Proxies::of_environment()
            .only_https()
            .apply(builder)
            .map_err(|error| error.to_string())?;

        Ok(Self {
            client: builder.build().map_err(|error| causes(&error))?,
            retry: Arc::default(),
        })
    }

    /// The time that the authority has named with a refusal.
    pub fn retry(&self) -> Option<Timestamp> {
        self.retry.get().copied()
    }

    async fn send(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<BytesResponse, Box<dyn Error + Send + Sync>> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let request = reqwest::Request::try_from(request)?;
        let response = Response::<reqwest::Body>::from(self.client.execute(request).await?);

        let header = response
            .headers()
            .get(RETRY_AFTER)
            .filter(|_| !response.status().is_success());

        if let Some(time) = header.and_then(|header| retry_time(header.to_str().ok()?, Timestamp::now())) {
            self.retry.get_or_init(|| time);
        }

        if response.status().is_server_error() || response.status() == http::StatusCode::NOT_FOUND {
            return Err(format!("the server answers {}", response.status()).into());
        }

        Ok(response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX)).into())
    }
}

impl HttpClient for AcmeTransport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let transport = self.clone();
        Box::pin(async move { transport.send(request).await.map_err(instant_acme::Error::Other) })
    }
}

/// The text of an error with those of its causes.
pub fn causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Reads `Retry-After`, which has seconds or a date.
fn retry_time(header: &str, now: Timestamp) -> Option<Timestamp> {
    let time = match header.parse::<u32>() {
        Ok(seconds) => now + SignedDuration::from_secs(seconds.into()),
        Err(_) => jiff::fmt::rfc2822::DateTimeParser::new()
            .parse_timestamp(header)
            .ok()?,
    };

    Some(time.min(now + WEEK))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn a_pause_has_seconds_or_a_date_and_lasts_a_week_at_most() {
        let seconds = |header| retry_time(header, Timestamp::UNIX_EPOCH).map(Timestamp::as_second);
        let headers = ["90", "Thu, 01 Jan 1970 01:00:00 GMT", "4000000000", "soon"];

        assert_eq!(
            headers.map(seconds),
            [Some(90), Some(3600), Some(WEEK.as_secs()), None]
        );
    }

    #[tokio::test]
    async fn only_a_refusal_asks_for_a_pause_and_responses_are_limited() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();

        let client = reqwest::Client::builder()
            .no_proxy()
            .tls_certs_only([])
            .build()
            .unwrap();

        let transport = AcmeTransport {
            client,
            retry: Arc::default(),
        };

        for (status, size) in [(200, RESPONSE_BYTES_MAX + 1), (429, 2)] {
            let serving = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                let head = format!("HTTP/1.0 {status} X\r\nretry-after: 60\r\n\r\n");

                stream
                    .write_all((head + &" ".repeat(size)).as_bytes())
                    .await
                    .unwrap();
            };

            let request = Request::get(format!("http://{}", listener.local_addr().unwrap()))
                .body(BodyWrapper::default());

            let asking = async {
                transport
                    .request(request.unwrap())
                    .await
                    .unwrap()
                    .body
                    .into_bytes()
                    .await
            };

            assert_eq!(
                tokio::join!(serving, asking).1.is_ok(),
                size <= RESPONSE_BYTES_MAX
            );

            assert_eq!(transport.retry().is_some(), status == 429);
        }
    }
}
