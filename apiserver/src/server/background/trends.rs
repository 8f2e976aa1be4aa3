//! Takes the samples for the graphs of the web page.

use crate::filters::metrics::trends::{NODE_SECONDS, SERVER_SECONDS, ServerSample};
use crate::handlers::connect::usage;
use crate::resources::clock;
use crate::resources::request::info;
use crate::resources::request::query::QueryParams;
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Runs until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let both = futures::future::join(sample_server(&server), sample_nodes(&server));
    server.stopping.run_until_cancelled(both).await;
}

async fn sample_server(server: &ApiServerState) {
    let read = || {
        (
            Instant::now(),
            server.metrics.take_totals(),
            server.store.view().revision(),
        )
    };

    let (mut began, _, mut first) = read();

    loop {
        sleep(Duration::from_secs(SERVER_SECONDS)).await;
        let (now, totals, revision) = read();
        let view = server.store.view();
        let elapsed = now - began;

        server.metrics.trends.add_server(ServerSample {
            time: clock::now(&server.env).as_second(),
            writes: revision.0.saturating_sub(first.0) as f64 / elapsed.as_secs_f64(),
            store_bytes: view.bytes(),
            objects: view.len(),
            ..totals.into_sample(elapsed)
        });

        began = now;
        first = revision;
    }
}

async fn sample_nodes(server: &Arc<ApiServerState>) {
    if !server.config.resource_metrics {
        return;
    }

    // An agent that starts with this server needs two measurements for its use of CPU.
    sleep(Duration::from_secs(2 * SERVER_SECONDS)).await;

    loop {
        let pause = sleep(Duration::from_secs(NODE_SECONDS));

        let context = RequestContext::of_server(
            server,
            info::parse("GET", "/api/v1/nodes", &QueryParams::default()),
        );

        server
            .metrics
            .trends
            .add_nodes(context.now.as_second(), usage::of_nodes(&context).await);

        drop(context);
        pause.await;
    }
}
