//! The address in the administrator's kubeconfig answers, whatever the server listens on and whatever address it
//! advertises.

use anyhow::{Context, Result};
use http::{Method, StatusCode};
use tests::api::ApiAccess;
use tests::hosts::Hosts;
use tests::server::ServerProcess;

#[tokio::test]
async fn the_address_in_the_kubeconfig_answers() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let hosts = Hosts::make(1)?;
    let folder = tempfile::tempdir()?;

    for (number, (flags, address)) in [
        ("", "172.31.7.1:6443"),
        ("--bind 127.0.0.1", "127.0.0.1:6443"),
        (
            "--bind 127.0.0.1 --advertise-address 172.31.7.1",
            "127.0.0.1:6443",
        ),
        ("--bind 172.31.7.1 --port 7443", "172.31.7.1:7443"),
        ("--advertise-address 203.0.113.9", "127.0.0.1:6443"),
        ("--bind ::1", "[::1]:6443"),
        ("--bind ::", "172.31.7.1:6443"),
    ]
    .into_iter()
    .enumerate()
    {
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let mut server = ServerProcess::on(&hosts, 0, folder.path(), &number.to_string());

        server
            .serve(server.with_flags(&flags)?)
            .with_context(|| format!("{flags:?}"))?;

        let mut api = server
            .api()
            .await
            .with_context(|| format!("{flags:?}: {}", server.log()))?;

        assert_eq!(
            ApiAccess::read(&server.endpoint.kubeconfig)?.address(),
            address,
            "{flags:?}"
        );

        let (status, _) = api.fetch(Method::GET, "/readyz", None).await?;
        assert_eq!(status, StatusCode::OK, "{flags:?}");
        server.stop()?;
    }

    Ok(())
}
