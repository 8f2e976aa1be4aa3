//! The fields of a pod spec and of a container, found in one pass over their members.

use crate::members::members;

members! {
    /// The spec of a pod or a template.
    pub(super) struct PodSpec {
        active_deadline_seconds: "activeDeadlineSeconds",
        affinity: "affinity",
        containers: "containers",
        dns_config: "dnsConfig",
        dns_policy: "dnsPolicy",
        ephemeral_containers: "ephemeralContainers",
        host_aliases: "hostAliases",
        host_network: "hostNetwork",
        host_users: "hostUsers",
        hostname: "hostname",
        hostname_override: "hostnameOverride",
        image_pull_secrets: "imagePullSecrets",
        init_containers: "initContainers",
        node_name: "nodeName",
        node_selector: "nodeSelector",
        os: "os",
        overhead: "overhead",
        preemption_policy: "preemptionPolicy",
        priority_class_name: "priorityClassName",
        readiness_gates: "readinessGates",
        resource_claims: "resourceClaims",
        resources: "resources",
        restart_policy: "restartPolicy",
        runtime_class_name: "runtimeClassName",
        scheduler_name: "schedulerName",
        scheduling_gates: "schedulingGates",
        scheduling_group: "schedulingGroup",
        security_context: "securityContext",
        service_account: "serviceAccount",
        service_account_name: "serviceAccountName",
        share_process_namespace: "shareProcessNamespace",
        subdomain: "subdomain",
        grace: "terminationGracePeriodSeconds",
        tolerations: "tolerations",
        spread: "topologySpreadConstraints",
        volumes: "volumes",
    }
}

members! {
    /// A container of any of the three lists.
    pub(super) struct Container {
        env: "env",
        env_from: "envFrom",
        image: "image",
        image_pull_policy: "imagePullPolicy",
        lifecycle: "lifecycle",
        liveness_probe: "livenessProbe",
        name: "name",
        ports: "ports",
        readiness_probe: "readinessProbe",
        resize_policy: "resizePolicy",
        resources: "resources",
        security_context: "securityContext",
        startup_probe: "startupProbe",
        termination_message_path: "terminationMessagePath",
        termination_message_policy: "terminationMessagePolicy",
        volume_devices: "volumeDevices",
        volume_mounts: "volumeMounts",
    }
}
