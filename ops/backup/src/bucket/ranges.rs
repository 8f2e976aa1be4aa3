//! Corrects the answers to requests for a range, of which the client library accepts only the exact form.
//!
//! HTTP lets a server ignore a range and send the whole object. Some stores also send the right bytes with the status 200, or
//! name the range and send more. Any other answer passes unchanged, and the library refuses it.

use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use hyper::body::{Body, Bytes, Frame};
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderName, HeaderValue, RANGE};
use hyper::{HeaderMap, Method, StatusCode};
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService};

#[derive(Debug)]
pub(super) struct RangeCorrector(pub(super) HttpClient);

/// The part of an object that a response has.
struct SentPart {
    range: Range<u64>,
    object_bytes: u64,
}

/// A body without its first bytes, which ends after a number of further ones.
struct TrimmedBody {
    body: HttpResponseBody,
    skipped_bytes: u64,
    wanted_bytes: u64,
}

impl HttpService for RangeCorrector {
    fn call<'own, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        let wanted = wanted_range(&request);

        Box::pin(async move {
            let response = self.0.execute(request).await?;

            Ok(match wanted {
                Some(wanted) => corrected(response, wanted),
                None => response,
            })
        })
    }
}

fn wanted_range(request: &HttpRequest) -> Option<Range<u64>> {
    if request.method() != Method::GET {
        return None;
    }

    let range = text(request.headers(), RANGE)?.strip_prefix("bytes=")?;
    let (first, last) = range.split_once('-')?;

    let end = match last {
        "" => u64::MAX,
        last => last.parse::<u64>().ok()?.checked_add(1)?,
    };

    Some(first.parse().ok()?..end)
}

fn corrected(response: HttpResponse, wanted: Range<u64>) -> HttpResponse {
    let Some(sent) = sent_part(&response) else {
        return response;
    };

    let wanted = wanted.start..wanted.end.min(sent.object_bytes);
    let is_exact = response.status() == StatusCode::PARTIAL_CONTENT && sent.range == wanted;
    let has_all = sent.range.start <= wanted.start && wanted.end <= sent.range.end;

    if is_exact || !has_all || wanted.is_empty() {
        return response;
    }

    let (mut head, body) = response.into_parts();
    let range = format!("bytes {}-{}/{}", wanted.start, wanted.end - 1, sent.object_bytes);
    let range = HeaderValue::from_str(&range).expect("digits are valid in a header");
    let wanted_bytes = wanted.end - wanted.start;

    head.status = StatusCode::PARTIAL_CONTENT;
    head.headers.insert(CONTENT_RANGE, range);
    head.headers.insert(CONTENT_LENGTH, wanted_bytes.into());

    let body = TrimmedBody {
        body,
        skipped_bytes: wanted.start - sent.range.start,
        wanted_bytes,
    };

    HttpResponse::from_parts(head, HttpResponseBody::new(body))
}

/// The length of the body decides, because the status and the named range may both be wrong.
fn sent_part(response: &HttpResponse) -> Option<SentPart> {
    let length: u64 = text(response.headers(), CONTENT_LENGTH)?.parse().ok()?;

    let whole = SentPart {
        range: 0..length,
        object_bytes: length,
    };

    let named = match (response.status(), text(response.headers(), CONTENT_RANGE)) {
        (StatusCode::OK, None) => return Some(whole),
        (StatusCode::OK | StatusCode::PARTIAL_CONTENT, Some(named)) => parse_content_range(named)?,
        _ => return None,
    };

    if named.object_bytes == length {
        return Some(whole);
    }

    (named.range.end.checked_sub(named.range.start) == Some(length)).then_some(named)
}

fn parse_content_range(text: &str) -> Option<SentPart> {
    let (range, object_bytes) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;

    Some(SentPart {
        range: first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?,
        object_bytes: object_bytes.parse().ok()?,
    })
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

impl Body for TrimmedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.wanted_bytes > 0 {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                end => return Poll::Ready(end),
            };

            let Ok(bytes) = frame.into_data() else {
                continue;
            };

            let start = self.skipped_bytes.min(bytes.len() as u64);
            let length = self.wanted_bytes.min(bytes.len() as u64 - start);
            self.skipped_bytes -= start;
            self.wanted_bytes -= length;

            if length > 0 {
                let part = bytes.slice(start as usize..(start + length) as usize);
                return Poll::Ready(Some(Ok(Frame::data(part))));
            }
        }

        Poll::Ready(None)
    }
}
