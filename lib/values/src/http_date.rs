//! The `Date` header of responses. hyper would add one, but after the clock was set back it repeats the latest time that it has
//! seen until the clock gets there again. Joining hosts compare their clock with this header, and caches compute ages from it.

use std::cell::RefCell;

use http::header::DATE;
use http::{HeaderValue, Response};
use jiff::Timestamp;

thread_local! {
    /// The last second that was asked for, and its text.
    static LAST: RefCell<Option<(i64, HeaderValue)>> = const { RefCell::new(None) };
}

/// Adds the header to a response that does not have one.
pub fn dated<B>(mut response: Response<B>, now: Timestamp) -> Response<B> {
    response.headers_mut().entry(DATE).or_insert_with(|| text(now));
    response
}

fn text(now: Timestamp) -> HeaderValue {
    LAST.with_borrow_mut(|last| {
        last.take_if(|(second, _)| *second != now.as_second());

        let format = || {
            now.strftime("%a, %d %b %Y %H:%M:%S GMT")
                .to_string()
                .try_into()
                .expect("ASCII")
        };

        last.get_or_insert_with(|| (now.as_second(), format())).1.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_date_follows_the_clock_in_both_directions() {
        for (now, expected) in [
            ("2030-01-01T10:00:00.2Z", "Tue, 01 Jan 2030 10:00:00 GMT"),
            ("2030-01-01T10:00:00.9Z", "Tue, 01 Jan 2030 10:00:00 GMT"),
            ("2030-01-01T11:00:00Z", "Tue, 01 Jan 2030 11:00:00 GMT"),
            ("2030-01-01T10:00:01Z", "Tue, 01 Jan 2030 10:00:01 GMT"),
        ] {
            assert_eq!(
                dated(Response::new(()), now.parse().expect("a time")).headers()[DATE],
                expected
            );
        }
    }

    #[test]
    fn the_date_of_a_backend_is_kept() {
        let response = Response::builder()
            .header(DATE, "earlier")
            .body(())
            .expect("valid");

        assert_eq!(dated(response, Timestamp::UNIX_EPOCH).headers()[DATE], "earlier");
    }
}
