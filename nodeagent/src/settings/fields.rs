//! Sorts the fields of upstream's KubeletConfiguration into those that act, those without effect, and those that are refused.

use json_tree::{Map, Value};

const SIGNALS: &str =
    "{memory.available nodefs.available nodefs.inodesFree imagefs.available imagefs.inodesFree pid.available
    containerfs.available containerfs.inodesFree}";

const HUGE_PAGES: &str =
    "hugepages-64Ki hugepages-2Mi hugepages-32Mi hugepages-512Mi hugepages-1Gi hugepages-16Gi";

/// Fields that have no effect if their value is wrong. Released versions accept any value, and a node must start after an
/// upgrade.
pub(super) const TOLERATED: [&str; 5] = [
    "enableSystemLogQuery",
    "featureGates",
    "memoryReservationPolicy",
    "memorySwap",
    "memoryThrottlingFactor",
];

/// The fields that act, as a shape of [`values::keys`].
fn acting() -> String {
    format!(
        "staticPodPath containerLogMaxSize containerLogMaxFiles evictionHard{SIGNALS} evictionSoft{SIGNALS}
        evictionSoftGracePeriod{SIGNALS} evictionMinimumReclaim{SIGNALS} evictionMaxPodGracePeriod
        evictionPressureTransitionPeriod mergeDefaultEvictionSettings imageGCHighThresholdPercent imageGCLowThresholdPercent
        imageMinimumGCAge imageMaximumGCAge cpuManagerPolicy reservedSystemCPUs memoryManagerPolicy
        reservedMemory{{numaNode limits{{memory {HUGE_PAGES}}}}}
        topologyManagerPolicy topologyManagerScope shutdownGracePeriod
        shutdownGracePeriodCriticalPods maxPods resolvConf failSwapOn allowedUnsafeSysctls address seccompDefault podPidsLimit
        kubeReserved{{cpu memory ephemeral-storage pid}} systemReserved{{cpu memory ephemeral-storage pid}}
        registerWithTaints{{key value effect timeAdded}} memorySwap{{swapBehavior}} memoryReservationPolicy
        memoryThrottlingFactor enableSystemLogQuery featureGates"
    )
}

const WITHOUT_EFFECT: &str = "
    authentication{x509{clientCAFile} webhook{enabled cacheTTL} anonymous{enabled}}
    authorization{mode webhook{cacheAuthorizedTTL cacheUnauthorizedTTL}}
    logging{format flushFrequency verbosity vmodule options} userNamespaces{idsPerPod}
    crashLoopBackOff{maxContainerRestartPeriod} tracing{endpoint samplingRatePerMillion}
    cgroupDriver cgroupRoot cgroupsPerQOS clusterDNS clusterDomain configMapAndSecretChangeDetectionStrategy
    containerLogMaxWorkers containerLogMonitorInterval containerRuntimeEndpoint contentType cpuCFSQuota cpuCFSQuotaPeriod
    cpuManagerPolicyOptions cpuManagerReconcilePeriod enableContentionProfiling enableControllerAttachDetach
    enableDebugFlagsHandler enableDebuggingHandlers enableProfilingHandler enableServer enableSystemLogHandler
    enforceNodeAllocatable eventBurst eventRecordQPS failCgroupV1 fileCheckFrequency
    hairpinMode healthzBindAddress healthzPort httpCheckFrequency imagePullCredentialsVerificationPolicy imageServiceEndpoint
    iptablesDropBit iptablesMasqueradeBit kernelMemcgNotification kubeAPIBurst kubeAPIQPS kubeReservedCgroup kubeletCgroups
    localStorageCapacityIsolation makeIPTablesUtilChains maxOpenFiles maxParallelImagePulls
    nodeLeaseDurationSeconds nodeStatusMaxImages nodeStatusReportFrequency nodeStatusUpdateFrequency
    oomScoreAdj podCIDR podLogsDir podsPerCore port preloadedImagesVerificationAllowlist protectKernelDefaults
    providerID qosReserved readOnlyPort registerNode registryBurst registryPullQPS rotateCertificates runOnce
    runtimeRequestTimeout serializeImagePulls serverTLSBootstrap showHiddenMetricsForVersion
    shutdownGracePeriodByPodPriority singleProcessOOMKill staticPodURL staticPodURLHeader streamingConnectionIdleTimeout
    syncFrequency systemCgroups systemReservedCgroup tlsCertFile tlsCipherSuites tlsCurvePreferences tlsMinVersion
    tlsPrivateKeyFile topologyManagerPolicyOptions volumePluginDir volumeStatsAggPeriod";

/// Keys below acting fields that have no effect.
const INNER_WITHOUT_EFFECT: [&str; 3] = ["pid", "containerfs.available", "containerfs.inodesFree"];

/// A field, the values with which it would protect something, and what the node would do in spite of them.
type ProtectiveField = (&'static str, fn(&Value) -> bool, &'static str);

const PROTECTIONS: [ProtectiveField; 7] = [
    (
        "/enableServer",
        |value| value == false,
        "the node would still listen on port 10250",
    ),
    (
        "/enableDebuggingHandlers",
        |value| value == false,
        "the node would still serve logs, exec and port-forward",
    ),
    (
        "/enableSystemLogHandler",
        |value| value == false,
        "the node would still serve the logs of its host",
    ),
    (
        "/authentication/webhook/enabled",
        |value| value == false,
        "the node would still accept tokens",
    ),
    (
        "/tlsMinVersion",
        |value| value == "VersionTLS13",
        "the node would still accept TLS 1.2",
    ),
    (
        "/registerNode",
        |value| value == false,
        "the node would still register itself and get pods",
    ),
    (
        "/imagePullCredentialsVerificationPolicy",
        |value| value == "AlwaysVerify" || value == "NeverVerifyAllowlistedImages",
        "all pods could still use images that were not pulled by this node",
    ),
];

/// The fields of a file.
pub(super) struct ClassifiedFields {
    pub(super) acting: Map,
    pub(super) without_effect: Vec<String>,
}

/// Fails with all unknown fields, and with all whose protection the node would not give.
pub(super) fn sort(tree: &Value) -> Result<ClassifiedFields, String> {
    let shape = acting();
    let mut errors = values::keys::unknown(tree, &format!("apiVersion kind {shape} {WITHOUT_EFFECT}"), "");

    for (pointer, protects, instead) in PROTECTIONS {
        if let Some(value) = tree.pointer(pointer).filter(|value| protects(value)) {
            let name = pointer[1..].replace('/', ".");

            errors.push(format!(
                "{name}: {value} is not supported, and {instead}; remove the field to accept that"
            ));
        }
    }

    if !errors.is_empty() {
        return Err(errors.join("; "));
    }

    let mut sorted = ClassifiedFields {
        acting: Map::new(),
        without_effect: Vec::new(),
    };

    for (name, value) in tree.as_object().into_iter().flatten() {
        if name == "kind" || name == "apiVersion" || is_unset(tree, name, value) {
            continue;
        }

        if values::keys::check(&json_tree::json!({ name: null }), &shape).is_err() {
            sorted.without_effect.push(name.clone());
            continue;
        }

        let mut value = value.clone();

        for inner in INNER_WITHOUT_EFFECT {
            if value
                .as_object_mut()
                .and_then(|keys| keys.remove(inner))
                .is_some()
            {
                sorted.without_effect.push(format!("{name}.{inner}"));
            }
        }

        sorted.acting.insert(name.clone(), value);
    }

    Ok(sorted)
}

/// Whether a value stands for the default. A program in Go, such as kubeadm, writes every duration and uses 0s for the
/// default. In other files, which have no reason to contain `syncFrequency`, 0s means no time.
fn is_unset(tree: &Value, name: &str, value: &Value) -> bool {
    match name {
        "evictionPressureTransitionPeriod" | "imageMinimumGCAge" if value == "0s" => {
            tree.get("syncFrequency").is_some()
        }
        "staticPodPath" | "address" if value == "" => true,
        "maxPods" if value == 0 => true,
        _ => value.is_null(),
    }
}
