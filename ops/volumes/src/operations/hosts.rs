//! Finds out whether the host of a silent node is still up. Its containers then go on writing, although its agent has stopped.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// How long a host may take to answer. It covers the first repetition of a lost packet.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// How long after its start a probe is used. It must outlast [`CONNECT_MAX`] and the pause between two decisions.
const VALID_FOR: Duration = Duration::from_secs(10);

/// The probes of the last seconds.
#[derive(Default)]
pub(super) struct HostProbes(Mutex<BTreeMap<SocketAddr, HostProbe>>);

struct HostProbe {
    started: Instant,
    answers: Arc<OnceLock<bool>>,
}

impl HostProbes {
    /// Whether a host answers at this address. `None` while a probe is under way, which this call may have started.
    pub(super) fn answers(&self, address: SocketAddr) -> Option<bool> {
        let mut probes = self.0.lock();
        probes.retain(|_, probe| probe.started.elapsed() < VALID_FOR);

        let probe = probes.entry(address).or_insert_with(|| {
            let answers = Arc::new(OnceLock::new());
            let result = answers.clone();

            tasks::spawn(async move {
                let is_up = is_up(address).await;
                result.get_or_init(|| is_up);
            });

            HostProbe {
                started: Instant::now(),
                answers,
            }
        });

        probe.answers.get().copied()
    }
}

/// A refused connection is an answer of the host's kernel.
async fn is_up(address: SocketAddr) -> bool {
    match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

#[tokio::test]
async fn a_host_without_an_agent_still_answers() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    assert!(is_up(address).await);

    drop(listener);
    assert!(is_up(address).await);
}
