//! What the agent leaves to NetworkPolicies and to a cloud-controller-manager.

use std::sync::Arc;

use json_tree::json;

use super::{Bench, PODS, is_ready, pod, single_threaded};

#[test]
fn no_container_is_created_before_the_gate_agrees() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let mut options = bench.options();

        options.network_gate = Some(nodeagent::NetworkGate(Arc::new(|pod, _, addresses| {
            Box::pin(async move { Err(format!("{pod} {}", addresses.len())) })
        })));

        bench.api.put(PODS, pod("p", "Always", &["a"]));
        let agent = bench.start_with(options);
        let waiting = json!({"reason": "NetworkNotReady", "message": "default/p 1"});

        bench
            .until("p", "it waits", |pod| {
                pod["status"]["containerStatuses"][0]["state"]["waiting"] == waiting
            })
            .await;

        assert!(!bench.runtime.take_calls().contains(&"create a".to_owned()));
        agent.stop().await;
    });
}

#[test]
fn a_node_of_a_cloud_waits_to_be_initialized() {
    single_threaded().block_on(async {
        let bench = Bench::new();

        let options = nodeagent::AgentOptions {
            has_cloud_provider: true,
            ..bench.options()
        };

        bench.api.put(PODS, pod("p", "Always", &["a"]));
        let address = options.node_ip.to_string();
        let agent = bench.start_with(options);
        bench.until("p", "it runs", is_ready).await;

        let node = bench
            .api
            .get("/api/v1/nodes/node-a")
            .expect("the node is registered");

        assert_eq!(
            node["spec"]["taints"][0]["key"],
            "node.cloudprovider.kubernetes.io/uninitialized"
        );

        assert_eq!(
            node["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"],
            address
        );

        agent.stop().await;
    });
}

/// The annotation was written only at the first registration. A cloud-controller-manager refuses a node with an outdated one.
#[test]
fn a_registered_node_tells_a_cloud_its_address_only_while_it_has_a_provider() {
    single_threaded().block_on(async {
        let bench = Bench::new();

        for (name, has_cloud_provider) in [("before", false), ("during", true), ("after", false)] {
            let options = nodeagent::AgentOptions {
                has_cloud_provider,
                ..bench.options()
            };

            let expected = has_cloud_provider.then(|| options.node_ip.to_string());
            bench.api.put(PODS, pod(name, "Always", &["a"]));
            let agent = bench.start_with(options);
            bench.until(name, "it runs", is_ready).await;

            let node = bench
                .api
                .get("/api/v1/nodes/node-a")
                .expect("the node is registered");
            let provided = &node["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"];
            assert_eq!(provided.as_str(), expected.as_deref());

            agent.stop().await;
        }
    });
}
