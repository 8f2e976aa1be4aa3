//! Clients without credentials, who begin more handshakes than the API port has room for, and finish none.

use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::clients::{Load, OverloadClient};
use super::cluster::OverloadedCluster;

/// With the address of the other roles, the server would close their connections too.
const SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);
/// The server keeps 2,048 anonymous connections.
const CONNECTIONS: u32 = 2200;
/// They begin one after the other, so that they fit into the kernel's queue of the listener.
const INTERVAL: Duration = Duration::from_millis(2);
const PAUSE: Duration = Duration::from_millis(500);
/// The header of a TLS record with a handshake of 512 bytes.
const BEGINNING: [u8; 5] = [22, 3, 1, 2, 0];

pub fn prepare(cluster: &OverloadedCluster) -> Load {
    let client = OverloadClient::plain(cluster.address).with_source(SOURCE);
    let mut load = Load::new("strangers", &[]);

    for number in 0..CONNECTIONS {
        let client = client.clone();

        load.add(async move {
            tokio::time::sleep(INTERVAL * number).await;

            loop {
                // The server ends each of these connections, in one way or another.
                let _ = begin_handshake(&client).await;
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    load
}

async fn begin_handshake(client: &OverloadClient) -> anyhow::Result<()> {
    let mut stream = client.dial(None).await?;
    stream.write_all(&BEGINNING).await?;
    stream.read_to_end(&mut Vec::new()).await?;
    Ok(())
}
