//! One page of metrics for each component of the process. The API server writes its own; the program around it provides
//! those of the other components. All pages have what the component's client has sent, and the process, which the
//! components share.

use super::process::Usage;
use super::text::{self, Sources};
use crate::state::State;
use values::metrics::Text;

/// The component whose page is served if none is named.
const OWN: &str = "kube-apiserver";

/// Returns the metrics of a component; `None` if this process does not run it.
pub(crate) fn page(server: &State, component: &str) -> Option<String> {
    let mut out = Text::default();
    let component = if component.is_empty() { OWN } else { component };
    if component == OWN {
        let sources = Sources {
            requests: &server.metrics,
            flow: &server.flow,
            store: &server.store,
            catalog: &server.catalog(),
            audit: server.config.audit.as_ref(),
        };
        text::write(&sources, &mut out);
        let now = crate::clock::now(&server.seams);
        super::store::write(&server.store, server.settings.load().memory_bytes_max, now, &mut out);
        server.metrics.activity.write(now, &mut out);
        server.config.host.iter().for_each(|host| host.metrics(&mut out));
    } else {
        let write = server.config.component_metrics.as_ref()?;
        write(component, &mut out).then_some(())?;
    }
    server.metrics.clients.of(component).write(&mut out);
    process(&server.config.version, &mut out);
    Some(out.into_string())
}

/// Writes the metrics of the process. Without procfs, only some of them are written.
fn process(version: &str, out: &mut Text) {
    out.family("kubernetes_build_info", "gauge", "Version of this server.");
    out.sample("kubernetes_build_info", &format!("git_version=\"{version}\",major=\"1\",minor=\"36\""), 1);
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        out.family("go_goroutines", "gauge", "Number of tasks, which correspond to goroutines.");
        out.sample("go_goroutines", "", runtime.metrics().num_alive_tasks());
    }
    let Some(usage) = Usage::now() else { return };
    out.family("process_cpu_seconds_total", "counter", "User and system CPU time.");
    out.sample("process_cpu_seconds_total", "", usage.cpu_seconds);
    out.family("process_resident_memory_bytes", "gauge", "Resident memory.");
    out.sample("process_resident_memory_bytes", "", usage.resident_bytes);
    out.family("process_virtual_memory_bytes", "gauge", "Virtual memory.");
    out.sample("process_virtual_memory_bytes", "", usage.virtual_bytes);
    out.family("process_open_fds", "gauge", "Open file descriptors.");
    out.sample("process_open_fds", "", usage.descriptors);
    out.family("process_max_fds", "gauge", "Highest number of open file descriptors.");
    out.sample("process_max_fds", "", usage.descriptors_max);
    out.family("process_start_time_seconds", "gauge", "Start time of the process since the Unix epoch.");
    out.sample("process_start_time_seconds", "", usage.started_seconds);
}
