//! `kontiki kubeconfig print` and `kontiki dev kubeconfig`: print the kubeconfig of a server for clients outside of its container.

use std::time::{Duration, Instant};

use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::process::run;
use tasks::retry::{self, Retryable as _};

use crate::cli::connection::ApiFlags;

/// The line with the address, in a kubeconfig that Kontiki has written.
const SERVER: &str = "    server: ";
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Flags of both commands.
#[derive(Debug, Args)]
pub(in crate::cli) struct KubeconfigPrintArgs {
    /// Address at which the clients reach the API, such as a published port; by default that in the kubeconfig.
    #[arg(long, value_name = "HOST:PORT", value_parser = url)]
    server: Option<String>,
    /// How long to wait for the cluster.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = crate::cli::access::duration)]
    timeout: Duration,
    #[command(flatten)]
    api: ApiFlags,
}

impl KubeconfigPrintArgs {
    pub(in crate::cli) fn print(&self) -> Result<(), Failure> {
        let [path] = &self.api.files()?[..] else {
            return Err(
                Failure::new(FailureCode::Usage, "cannot tell which kubeconfig to print")
                    .fix("name the file that the server writes with --kubeconfig FILE"),
            );
        };

        run(self.ready())?;
        let text = std::fs::read_to_string(path).step(&format!("cannot read {}", path.display()))?;

        let Some(server) = &self.server else {
            return answer(text.trim_end());
        };

        let lines: Vec<_> = text.lines().filter(|line| line.starts_with(SERVER)).collect();

        let ([line], false) = (&lines[..], text.contains("tls-server-name")) else {
            return Err(Failure::new(
                FailureCode::Usage,
                format!("cannot change the address in {}", path.display()),
            )
            .why("it is not the file that the server has written")
            .fix("name that file with --kubeconfig FILE"));
        };

        // The certificate cannot know the names of the machine outside.
        answer(
            text.replace(
                line,
                &format!("{SERVER}{server:?}\n    tls-server-name: localhost"),
            )
            .trim_end(),
        )
    }

    /// The command may run directly after the start of the container, before the file exists.
    async fn ready(&self) -> Result<(), Failure> {
        let began = Instant::now();

        let asking = (|| async { self.api.connect()?.send("/readyz", &[], "*/*", None).await })
            .retry(retry::every(POLL_PAUSE))
            .when(|_| began.elapsed() < self.timeout);

        asking.await.map(drop).map_err(|failure| {
            Failure::new(FailureCode::TimedOut, "the cluster is not ready")
                .why(failure.summary())
                .fix("read the log of the server, or wait longer with --timeout")
        })
    }
}

/// `docker port` prints a line for each address family, and the unspecified address for a port of all interfaces.
fn url(text: &str) -> Result<String, &'static str> {
    let first = text
        .trim()
        .lines()
        .next()
        .unwrap_or_default()
        .trim_end_matches('/');

    let address = first
        .strip_prefix("https://")
        .unwrap_or(first)
        .parse::<http::uri::Authority>()
        .ok();

    match address
        .as_ref()
        .map(|address| (address.host(), address.port_u16()))
    {
        Some(("0.0.0.0", Some(port))) => Ok(format!("https://127.0.0.1:{port}")),
        Some(("[::]", Some(port))) => Ok(format!("https://[::1]:{port}")),
        Some((host, Some(port @ 1..))) if !host.is_empty() => Ok(format!("https://{host}:{port}")),
        _ => Err("expected HOST:PORT, such as 127.0.0.1:6443"),
    }
}
