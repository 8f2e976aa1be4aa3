//! The API server's rules for pods, as the binary passes them to the agent.

use nodeagent::PodRules;

pub const POD_RULES: PodRules = PodRules {
    default: |pod| {
        kinds::strategy("", "v1", "pods")
            .expect("a built-in kind")
            .default(pod)
    },
    validate: |pod| {
        let errors = kinds::strategy("", "v1", "pods")
            .expect("a built-in kind")
            .validate(pod);

        if errors.is_empty() {
            Ok(())
        } else {
            Err(kinds::field::summary(&errors))
        }
    },
};
