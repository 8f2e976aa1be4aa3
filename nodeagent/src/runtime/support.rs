//! The handlers and features of the container runtime, from its status.

use k8s_openapi::api::core::v1::{NodeFeatures, NodeRuntimeHandler, NodeRuntimeHandlerFeatures};
use proto::cri::{RuntimeFeatures, RuntimeHandler, StatusResponse};

use super::report::RuntimeReport;

/// The handlers and features of the container runtime. Older runtimes report neither.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RuntimeSupport {
    handlers: Vec<RuntimeHandler>,
    features: Option<RuntimeFeatures>,
    pub report: RuntimeReport,
}

impl RuntimeSupport {
    pub fn of(status: &StatusResponse) -> Self {
        RuntimeSupport {
            handlers: status.runtime_handlers.clone(),
            features: status.features,
            report: RuntimeReport::of(status),
        }
    }

    /// Whether `supplementalGroupsPolicy: Strict` has an effect.
    pub fn strict_groups(&self) -> bool {
        self.features
            .is_some_and(|features| features.supplemental_groups_policy)
    }

    /// Whether a handler runs pods in a user namespace. The default handler has an empty name.
    pub fn user_namespaces(&self, handler: &str) -> bool {
        self.handler(handler)
            .is_some_and(|features| features.user_namespaces)
    }

    /// Whether a handler can make a mount and everything mounted below it read-only.
    pub fn recursive_read_only(&self, handler: &str) -> bool {
        self.handler(handler)
            .is_some_and(|features| features.recursive_read_only_mounts)
    }

    fn handler(&self, name: &str) -> Option<proto::cri::RuntimeHandlerFeatures> {
        self.handlers
            .iter()
            .find(|handler| handler.name == name)?
            .features
    }

    /// The handlers for the node's status.
    pub fn node_handlers(&self) -> Option<Vec<NodeRuntimeHandler>> {
        let handlers = self.handlers.iter().map(|handler| {
            let features = handler.features.unwrap_or_default();

            NodeRuntimeHandler {
                name: Some(handler.name.clone()),
                features: Some(NodeRuntimeHandlerFeatures {
                    recursive_read_only_mounts: Some(features.recursive_read_only_mounts),
                    user_namespaces: Some(features.user_namespaces),
                }),
            }
        });

        Some(handlers.collect::<Vec<_>>()).filter(|handlers| !handlers.is_empty())
    }

    /// The features for the node's status.
    pub fn node_features(&self) -> Option<NodeFeatures> {
        let features = self.features?;

        Some(NodeFeatures {
            supplemental_groups_policy: Some(features.supplemental_groups_policy),
        })
    }
}
