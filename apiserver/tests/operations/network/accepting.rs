//! The loop that accepts connections starts again after a panic.

use super::{ApiServerConfig, EVERYTHING, Server, ServiceAccountSigner, TcpStream};
use std::thread::ThreadId;
use tracing::span::{Attributes, Id, Record};

/// Panics in the warning about too many connections, which the accept loop logs while it holds the lock of its connections.
struct PanickingLog(ThreadId);

impl tracing::Subscriber for PanickingLog {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target() == "listener::connections"
    }

    fn event(&self, _: &tracing::Event<'_>) {
        assert!(std::thread::current().id() != self.0, "an injected fault");
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test]
async fn after_a_panic_old_and_new_connections_are_served() {
    // The other tests of this program run on other threads.
    tracing::subscriber::set_global_default(PanickingLog(std::thread::current().id())).unwrap();

    let has_64_anonymous_places = ApiServerConfig {
        memory_bytes: 64 << 20,
        ..ApiServerConfig::new(ServiceAccountSigner::generate())
    };

    let server = Server::start_as(has_64_anonymous_places, EVERYTHING).await;
    let mut old = server.client("old").await;
    let mut silent = Vec::new();

    while panics::count("listener") == 0 {
        assert!(silent.len() < 500, "the loop has not panicked");
        silent.push(TcpStream::connect(("127.0.0.1", server.port)).await.unwrap());
        assert_eq!(old.send("GET /version", &[], "").await.unwrap().0, 200);
    }

    for mut client in [server.client("new").await, old] {
        let (_, page) = client.send("GET /metrics", &[], "").await.unwrap();

        assert!(
            page.as_str()
                .unwrap()
                .contains("kontiki_panics_total{component=\"listener\"} 1\n")
        );
    }
}
