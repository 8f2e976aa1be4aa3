//! Compares the clock of this host with that of a server. Certificates and tokens are valid for a time only, so a host with
//! a wrong clock cannot join a cluster, and the errors of TLS do not say why.

use std::time::Duration;

use access::pki::is_plausible;
use command::failure::{Failure, FailureCode, FailureContext};
use http::header;
use jiff::{SignedDuration, Timestamp, Unit};
use tower::BoxError;

/// How much the clocks may differ when a host joins. Certificates are valid from five minutes before they are issued.
pub const DIFFERENCE_MAX: SignedDuration = SignedDuration::from_secs(60);
/// Larger differences are shown without seconds.
const MINUTES_FROM: SignedDuration = SignedDuration::from_mins(5);
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The name in the certificates of all servers.
const SERVER_NAME: &str = "kubernetes.default.svc";

/// Refuses a clock that differs too much from that of `server`, `HOST:PORT`. A server that does not answer is no failure of
/// this check.
///
/// # Errors
/// The clocks differ by more than [`DIFFERENCE_MAX`].
pub(crate) async fn check(server: &str) -> Result<(), Failure> {
    match ahead_of(server).await {
        Ok(ahead) if ahead.abs() > DIFFERENCE_MAX => Err(refused(server, ahead)),
        _ => Ok(()),
    }
}

fn refused(server: &str, ahead: SignedDuration) -> Failure {
    Failure::new(
        FailureCode::Unfit,
        format!("the clock of this host {}", difference(ahead, server)),
    )
    .why("certificates and tokens would be invalid, or expire too early")
    .fix(format!(
        "{SYNCHRONIZE}, and compare the time with `date` on both hosts"
    ))
}

/// Refuses a clock that cannot be right, before the authorities of a cluster get their dates from it.
///
/// # Errors
/// The clock is implausible.
pub(crate) fn refuse_if_implausible() -> Result<(), Failure> {
    let now = Timestamp::now();

    if is_plausible(now) {
        return Ok(());
    }

    Err(Failure::new(
        FailureCode::Unfit,
        format!("the clock of this host shows {now:.0}, which cannot be right"),
    )
    .why("the certificates of the first start would not be valid once the clock is corrected")
    .fix(format!("{SYNCHRONIZE}; or set it: date -s 'YYYY-MM-DD HH:MM'")))
}

/// A server with data starts with any clock, because the time may come from a pod of its cluster.
pub(crate) fn warn_if_implausible() {
    let now = Timestamp::now();

    if !is_plausible(now) {
        tracing::warn!(%now, fix = SYNCHRONIZE, "the clock of this host cannot be right, certificates and tokens may be refused");
    }
}

/// How to set the clock.
pub const SYNCHRONIZE: &str =
    "synchronize the clock: apt-get install chrony, or systemctl enable --now systemd-timesyncd";

/// Says how much a clock is ahead of or behind that of a server.
pub fn difference(ahead: SignedDuration, server: &str) -> String {
    let direction = if ahead.is_negative() { "behind" } else { "ahead of" };

    let unit = if ahead.abs() > MINUTES_FROM {
        Unit::Minute
    } else {
        Unit::Second
    };

    let amount = ahead.abs().round(unit).unwrap_or(ahead.abs());
    format!("is {amount:#} {direction} the clock of {server}")
}

/// How much the clock of this host is ahead of that of `server`, `HOST:PORT`. The answer of the server has whole seconds;
/// differences that may come from that are left out.
///
/// # Errors
/// The server does not answer, or its answer contains no time.
pub async fn ahead_of(server: &str) -> Result<SignedDuration, Failure> {
    let asked = Timestamp::now();
    let answered = tokio::time::timeout(ANSWER_MAX, date(server)).await;
    let date = answered.step("cannot read the time of the server")?;
    let date = date.step("cannot read the time of the server")?;
    let now = Timestamp::now();
    Ok(certain(asked, date, now))
}

/// The part of the difference that does not come from the duration of the request or from the missing fraction of `date`.
fn certain(asked: Timestamp, date: Timestamp, answered: Timestamp) -> SignedDuration {
    let ahead = asked.duration_since(date) - SignedDuration::from_secs(1);
    let behind = date.duration_since(answered);

    match () {
        () if ahead.is_positive() => ahead,
        () if behind.is_positive() => -behind,
        () => SignedDuration::ZERO,
    }
}

async fn date(server: &str) -> Result<Timestamp, BoxError> {
    let addresses: Vec<_> = tokio::net::lookup_host(server).await?.collect();

    // The validity of a certificate depends on the clock that is in question. The request contains no secret.
    let client = reqwest::Client::builder()
        .tls_danger_accept_invalid_certs(true)
        .resolve_to_addrs(SERVER_NAME, &addresses)
        .connect_timeout(ANSWER_MAX)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .http1_only()
        .build()?;

    let answer = client.get(format!("https://{SERVER_NAME}/readyz")).send().await?;

    let date = answer
        .headers()
        .get(header::DATE)
        .and_then(|date| date.to_str().ok());

    let date = date.ok_or("the answer has no date")?;
    let date = jiff::civil::DateTime::strptime("%a, %d %b %Y %H:%M:%S GMT", date)?;
    Ok(date.to_zoned(jiff::tz::TimeZone::UTC)?.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_fractions_are_no_difference() {
        let at = |milliseconds| Timestamp::from_millisecond(milliseconds).expect("a time");

        for (asked, date, answered, expected) in [
            (10_000, 10_000, 10_010, 0),
            (10_990, 10_000, 11_000, 0),
            (9_990, 10_000, 10_010, 0),
            (14_000, 10_000, 14_010, 3_000),
            (5_000, 10_000, 5_500, -4_500),
        ] {
            let ahead = certain(at(asked), at(date), at(answered)).as_millis();
            assert_eq!(ahead, expected, "{asked} {date} {answered}");
        }
    }

    #[test]
    fn a_refusal_names_the_difference() {
        let text = refused("10.0.0.11:6443", SignedDuration::from_secs(-3600)).to_string();

        assert!(
            text.contains("is 1h behind the clock of 10.0.0.11:6443"),
            "{text}"
        );
    }
}
