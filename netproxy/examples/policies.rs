//! Enforces the NetworkPolicies of one node: `KUBECONFIG=FILE policies NODE`.
//!
//! The hosts in tests/proxy run this beside `kontiki proxy`. They have no container runtime, and so no node agent.

use std::error::Error;

use netproxy::model::IpFamily;
use node_problems::NodeProblems;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = std::env::args().nth(1).ok_or("usage: policies NODE")?;
    let client = controller_runtime::Client::new(kube::Client::try_default().await?);

    let families = vec![IpFamily::V4, IpFamily::V6];
    let (_gate, enforcing) = netproxy::policy::enforce(client, node, families, NodeProblems::default());
    enforcing.await;
    Ok(())
}
