//! While the process of one host is killed, hangs or restarts, no request by name, to a Service or to an Ingress fails.

use super::verdict::CheckVerdict;
use crate::history::{ClientRoute, HistoryEntry, HistoryFact, RunMicros, SECOND};

/// The faults that affect only the processes of Kontiki, and whose detail names the hosts that are down together.
const STOPS: [&str; 4] = ["kill", "agent-killed", "pause", "server-lost"];
/// This fault names all servers, and stops one at a time.
const ROLLING: &str = "rolling-restart";
/// A fault ends when the API of its host is ready. The ingress opens its ports later, and no systemd holds them meanwhile.
const INGRESS_START_MAX: RunMicros = 5 * SECOND;

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let faults: Vec<&HistoryEntry> = history
        .iter()
        .filter(|entry| matches!(entry.fact, HistoryFact::Fault { .. }))
        .collect();

    for request in history {
        let HistoryFact::Asked { route, .. } = request.fact else {
            continue;
        };

        let start = match route {
            ClientRoute::Ingress => INGRESS_START_MAX,
            ClientRoute::Name | ClientRoute::Service => 0,
        };

        let mut evidence = faults.clone();
        evidence.retain(|fault| fault.began <= request.ended && request.began <= fault.ended + start);

        let is_promised = match evidence.as_slice() {
            [] => true,
            [fault] => stops_one_process(fault),
            _ => false,
        };

        if is_promised {
            evidence.push(request);
            verdict.demand(request.is_ok(), "a request of an application failed", &evidence);
        }
    }
}

fn stops_one_process(fault: &HistoryEntry) -> bool {
    let HistoryFact::Fault { name, detail, .. } = &fault.fact else {
        return false;
    };

    // The detail may also name a signal.
    let hosts = detail.split(", ").filter(|note| !note.starts_with("SIG"));
    name == ROLLING || (STOPS.contains(&name.as_str()) && hosts.count() == 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{EntryOutcome, InjectionOutcome};

    /// Whether a lookup that fails during these faults breaks the promise.
    fn is_broken(faults: &[(&str, &str)]) -> bool {
        let entry = |outcome, fact| HistoryEntry {
            began: 1,
            ended: 2,
            server: None,
            outcome,
            fact,
        };

        let lookup = HistoryFact::Asked {
            route: ClientRoute::Name,
            node: 0,
        };

        let mut history = vec![entry(EntryOutcome::Failed, lookup)];

        for (name, detail) in faults {
            let fault = HistoryFact::Fault {
                name: (*name).to_owned(),
                detail: (*detail).to_owned(),
                effect: InjectionOutcome::Installed,
            };

            history.push(entry(EntryOutcome::Ok, fault));
        }

        crate::check::broken(&crate::check::all(&history)).contains(&"a restart is invisible")
    }

    #[test]
    fn a_request_may_fail_only_if_more_than_one_process_is_affected() {
        assert!(is_broken(&[]));
        assert!(is_broken(&[("kill", "server-1")]));
        assert!(is_broken(&[("server-lost", "server-1, SIGSTOP")]));
        assert!(is_broken(&[("rolling-restart", "server-1, server-0, server-2")]));

        assert!(!is_broken(&[("kill", "server-1, server-0, server-2")]));
        assert!(!is_broken(&[("kill", "server-1"), ("agent-killed", "agent-0")]));
        assert!(!is_broken(&[("packet-loss", "server-1")]));
    }
}
