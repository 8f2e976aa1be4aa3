//! Observes which instance of the controllers writes their Lease. An instance is a term of Kontiki or a process of upstream.

use crate::client::WorkloadClient;
use crate::history::HistoryFact;

pub async fn run(mut client: WorkloadClient) {
    let mut last = String::new();
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

    let following = client.fork().follow(leases, |leases| {
        let Some(lease) = leases.get("kube-controller-manager") else {
            return;
        };

        let term = lease["metadata"]["annotations"]["kontiki.local/term"].as_str();

        let instance = term
            .or(lease["spec"]["holderIdentity"].as_str())
            .unwrap_or_default();

        if !instance.is_empty() && instance != last {
            instance.clone_into(&mut last);
            client.history.observe(HistoryFact::Controllers(last.clone()));
        }
    });

    client.over.run_until_cancelled(following).await;
}
