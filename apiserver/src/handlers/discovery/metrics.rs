//! Serves the metrics of each component of the process. The API server writes its own, and the embedding
//! program writes those of the other components. Every scrape also has the metrics of the component's client and of the
//! process.

use crate::filters::metrics::store;
use crate::filters::metrics::text::{self, MetricSources};
use crate::resources::clock;
use crate::state::ApiServerState;
use values::metrics::Scrape;

/// The component whose metrics are served if none is named.
const OWN: &str = "kube-apiserver";

/// Returns the metrics of a component; `None` if this process does not run it.
pub(super) fn page(server: &ApiServerState, component: &str) -> Option<String> {
    let mut out = Scrape::default();
    let component = if component.is_empty() { OWN } else { component };

    if component == OWN {
        let sources = MetricSources {
            requests: &server.metrics,
            flow: &server.flow,
            store: &server.store,
            catalog: &server.catalog(),
            audit: server.config.audit.as_ref(),
        };

        text::write(&sources, &mut out);
        let now = clock::now(&server.env);

        store::write(
            &server.store,
            server.settings.load().memory_bytes_max,
            now,
            &mut out,
        );

        server.metrics.activity.write(now, &mut out);

        server
            .metrics
            .outages
            .write(&server.registered.load_full(), &mut out);

        server.config.host.iter().for_each(|host| host.metrics(&mut out));
    } else {
        let write = server.config.component_metrics.as_ref()?;
        write(component, &mut out).then_some(())?;
    }

    server.metrics.clients.of(component).write(&mut out);
    process_metrics::write(&server.config.version, &mut out);
    Some(out.into_string())
}

/// Returns the results of the health checks.
pub(super) fn health_page(server: &ApiServerState) -> String {
    let mut out = Scrape::default();
    server.metrics.health.registry.write(&mut out);
    process_metrics::write(&server.config.version, &mut out);
    out.into_string()
}
