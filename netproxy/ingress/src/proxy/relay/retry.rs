//! Repeats a request as its rule asks.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::Response;
use tokio::time::{sleep, timeout};

use super::RoutedRequest;
use super::forward::{ClientUpgrade, RESPONSE_MAX};
use crate::config::RetryConfig;
use crate::proxy::body::{FrameSource as _, ProxyBody};
use crate::proxy::refusal::{BROKEN, FAILED, LATE, NO_ENDPOINT, ProxyRefusal};

/// The largest body that is kept for a repetition. A request with a larger one, or one of unknown length, is sent once.
const KEPT_BYTES_MAX: u64 = 64 << 10;

impl RoutedRequest<'_, '_> {
    pub(super) async fn forward_with_retries(
        &mut self,
        retry: &RetryConfig,
        body: ProxyBody,
        upgrade: Option<ClientUpgrade>,
    ) -> Result<Response<ProxyBody>, ProxyRefusal> {
        let length = body.remaining().filter(|length| *length <= KEPT_BYTES_MAX);

        let (Some(length), None) = (length, &upgrade) else {
            return self.forward(body, upgrade, None).await;
        };

        let _charge = self.hold.charge(length as usize);

        let attempts = async {
            let kept = timeout(RESPONSE_MAX, collected(body)).await.map_err(|_| LATE)??;
            self.attempts(retry, kept).await
        };

        match retry.total_ms {
            0 => attempts.await,
            ms => timeout(Duration::from_millis(ms), attempts)
                .await
                .unwrap_or(Err(LATE)),
        }
    }

    async fn attempts(
        &mut self,
        retry: &RetryConfig,
        body: Bytes,
    ) -> Result<Response<ProxyBody>, ProxyRefusal> {
        // The filters of one backend must not show in the request to another.
        let headers = self.head.headers.clone();

        for _ in 0..retry.attempts {
            match self.forward(ProxyBody::Whole(body.clone()), None, None).await {
                Ok(response) if retry.codes.contains(&response.status().as_u16()) => {}
                Err(FAILED | LATE | NO_ENDPOINT) => {}
                last => return last,
            }

            self.is_repeated = true;
            self.head.headers.clone_from(&headers);
            sleep(Duration::from_millis(retry.backoff_ms)).await;
        }

        self.forward(ProxyBody::Whole(body), None, None).await
    }
}

async fn collected(mut body: ProxyBody) -> Result<Bytes, ProxyRefusal> {
    let mut bytes = BytesMut::new();

    while let Some(frame) = std::future::poll_fn(|context| body.poll_next(context)).await {
        if let Ok(data) = frame.map_err(|_| BROKEN)?.into_data() {
            bytes.extend_from_slice(&data);
        }
    }

    Ok(bytes.freeze())
}
