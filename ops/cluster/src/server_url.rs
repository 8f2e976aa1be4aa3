//! The URL of a server, as users give it to `--server`.

use command::failure::{Failure, FailureCode};

/// `HOST:PORT` of the server at a URL.
///
/// # Errors
/// The text is not the URL of a server.
pub fn server_of(url: &str) -> Result<String, Failure> {
    let rest = url
        .strip_prefix("https://")
        .map(|rest| rest.trim_end_matches('/'));

    let server = rest
        .filter(|rest| !rest.is_empty() && !rest.contains('/'))
        .ok_or_else(|| {
            Failure::new(
                FailureCode::Usage,
                format!("{url} is not the address of a server"),
            )
            .fix("use the form https://HOST:6443")
        })?;

    Ok(if has_port(server) {
        server.to_owned()
    } else {
        format!("{server}:6443")
    })
}

fn has_port(server: &str) -> bool {
    server.rsplit_once(':').is_some_and(|(host, port)| {
        port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']'))
    })
}
