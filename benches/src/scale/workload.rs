//! The Deployments and Services of the scale test.

use http::Method;
use serde_json::{Value, json};

use crate::client::EncodedRequest;
use crate::objects;

const PODS_A_NAMESPACE: usize = 3000;
/// The label that tells the pods of a rollout from those before it.
pub(super) const ROUND: &str = "round";
pub(super) const STRATEGIC: &str = "application/strategic-merge-patch+json";

/// A Deployment, with or without a Service.
pub(super) struct ScaleApplication {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) replicas: usize,
    has_service: bool,
}

/// Divides pods among Deployments as upstream's load test does: a quarter in those of 250, a quarter in those of 30, and the
/// rest in those of 5.
pub(super) fn applications(pods: usize) -> Vec<ScaleApplication> {
    let mut all = Vec::new();

    for (number, first) in (0..pods).step_by(PODS_A_NAMESPACE).enumerate() {
        let pods = PODS_A_NAMESPACE.min(pods - first);
        let mut sizes = [vec![250; pods / 4 / 250], vec![30; pods / 4 / 30]].concat();
        sizes.extend(vec![5; (pods - sizes.iter().sum::<usize>()) / 5]);

        all.extend(
            sizes
                .into_iter()
                .enumerate()
                .map(|(index, replicas)| ScaleApplication {
                    namespace: format!("scale-{number}"),
                    name: format!("app-{index}"),
                    replicas,
                    has_service: index % 2 == 0,
                }),
        );
    }

    all
}

impl ScaleApplication {
    /// One pod with a Service, in the fullest namespace.
    pub(super) fn single(name: &str) -> Self {
        Self {
            namespace: "scale-0".to_owned(),
            name: name.to_owned(),
            replicas: 1,
            has_service: true,
        }
    }

    pub(super) fn create(&self) -> Vec<EncodedRequest> {
        let name = &self.name;
        let selector = json!({ "app": self.name });
        let pod: Value = serde_json::from_slice(&objects::pod(name)).expect("a pod");

        let template = json!({
            "metadata": { "labels": { "app": name, "team": "scale", ROUND: "0" } },
            "spec": { "containers": pod["spec"]["containers"] },
        });

        let spec = json!({ "replicas": self.replicas, "selector": { "matchLabels": selector }, "template": template });

        let mut calls = vec![post(
            self.collection(),
            &json!({ "metadata": { "name": name }, "spec": spec }),
        )];

        if self.has_service {
            let spec = json!({ "selector": selector, "ports": [{ "port": 80, "targetPort": "http" }] });
            let services = objects::collection(&self.namespace, "services");

            calls.push(post(
                services,
                &json!({ "metadata": { "name": name }, "spec": spec }),
            ));
        }

        calls
    }

    pub(super) fn roll_out(&self) -> EncodedRequest {
        let patch = json!({ "spec": { "template": { "metadata": { "labels": { ROUND: "1" } } } } });

        EncodedRequest::with_body(
            Method::PATCH,
            format!("{}/{}", self.collection(), self.name),
            STRATEGIC,
            patch.to_string(),
        )
    }

    pub(super) fn collection(&self) -> String {
        format!("/apis/apps/v1/namespaces/{}/deployments", self.namespace)
    }
}

pub(super) fn post(path: impl Into<String>, object: &Value) -> EncodedRequest {
    EncodedRequest::with_body(Method::POST, path, "application/json", object.to_string())
}

#[test]
fn all_pods_belong_to_a_deployment() {
    for nodes in [1, 4, 100, 133, 5000] {
        let all = applications(nodes * 30);

        assert_eq!(
            all.iter().map(|application| application.replicas).sum::<usize>(),
            nodes * 30
        );
    }
}
