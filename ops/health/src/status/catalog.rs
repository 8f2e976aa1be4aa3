//! The names of all findings, each with its severity. Alerts and scripts depend on them, so a name never changes.
//! docs/reference/findings.md explains each name, and a test compares it with this catalog.

use serde::{Deserialize, Serialize};

/// The state of a cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClusterHealth {
    /// Nothing needs attention.
    Healthy,
    /// Nothing is known to be wrong, but a check could not be made.
    Unknown,
    /// The cluster works, but something needs attention.
    Degraded,
    /// The cluster has no quorum, or its API does not respond.
    Unavailable,
}

/// How urgent a finding is, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FindingSeverity {
    /// A recommendation, or a problem of a single pod. The cluster stays healthy.
    Info,
    /// An operator has to act: an application is down, data is not protected, or something is about to fail.
    Warning,
    /// Requests fail, or data is at risk.
    Critical,
}

/// Defines [`FindingName`] from three groups of rows.
macro_rules! catalog {
    (
        members { $($member:ident: $member_severity:ident,)* }
        servers { $($server:ident: $server_severity:ident,)* }
        objects { $($object:ident: $object_severity:ident,)* }
    ) => {
        /// The name of a finding.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[allow(missing_docs, reason = "docs/reference/findings.md explains each name")]
        pub enum FindingName {
            $($member,)*
            $($server,)*
            $($object,)*
        }

        impl FindingName {
            /// The names of all three groups, in the order of the catalog.
            pub const ALL: &[Self] = &[$(Self::$member,)* $(Self::$server,)* $(Self::$object,)*];

            /// The name as users see it.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$member => stringify!($member),)*
                    $(Self::$server => stringify!($server),)*
                    $(Self::$object => stringify!($object),)*
                }
            }

            /// The severity of every finding with this name.
            pub fn severity(self) -> FindingSeverity {
                match self {
                    $(Self::$member => FindingSeverity::$member_severity,)*
                    $(Self::$server => FindingSeverity::$server_severity,)*
                    $(Self::$object => FindingSeverity::$object_severity,)*
                }
            }

            /// Whether the finding needs the report of a server.
            pub(super) fn is_reported_by_servers(self) -> bool {
                matches!(self, $(Self::$server)|*)
            }

            /// Whether the finding needs the API, and so a quorum.
            pub(super) fn is_read_from_objects(self) -> bool {
                matches!(self, $(Self::$object)|*)
            }
        }
    };
}

catalog! {
    members {
        NoQuorum: Critical,
        NoLeader: Critical,
        ApiUnavailable: Critical,
        ServerUnreachable: Warning,
        ServerNotChecked: Warning,
        ServerLagging: Warning,
        ServerRolledBack: Warning,
        ServerForked: Critical,
        ServerStaysLearner: Warning,
        TwoVoters: Info,
        VoterNotReplaced: Warning,
        ServerRulesDiffer: Warning,
        VersionsDiffer: Info,
        UpgradeUncommitted: Info,
        ClusterIsCopy: Info,
    }
    servers {
        ServerCheckIncomplete: Warning,
        ServerNotReady: Warning,
        ServerRestarting: Warning,
        VirtualAddressNotHeld: Warning,
        ServerDiverged: Critical,
        ServerLinkDown: Warning,
        ServerLinkSlow: Warning,
        ServerLinkLossy: Warning,
        ClockSkew: Warning,
        WritesRefused: Critical,
        DiskFull: Critical,
        DiskFailing: Critical,
        DiskSlow: Warning,
        DiskSpaceLow: Warning,
        DiskFillingUp: Warning,
        DataFileDamaged: Critical,
        HistoryNotWritten: Warning,
        DiskTooSmallForHistory: Info,
        MemoryLimitNear: Warning,
        MemoryLimitTooHigh: Info,
        HostMemoryShort: Warning,
        ObjectUnreadable: Warning,
        BackupFailing: Warning,
        BackupOverdue: Warning,
        BackupLost: Warning,
        BackupDamaged: Warning,
        BackupRemovalFailing: Warning,
        BackupKeysNotExported: Warning,
        BackupArchiveShortened: Info,
        BackupOnlyLocal: Info,
        BackupDiskSpaceLow: Warning,
        BackupDiskFillingUp: Warning,
        NoRecentBackup: Info,
        BackupNotVerified: Info,
        CertificateExpired: Critical,
        CertificateExpiring: Warning,
        AuthorityExpiring: Info,
        KubeconfigExpiring: Warning,
        ShortKubeconfigExpiring: Info,
        RotationUnfinished: Info,
        KmsFailing: Warning,
        EncryptionKeyMissing: Critical,
        ControllersPaused: Warning,
        ControllersPausedIfLeader: Info,
        ComponentPanicking: Warning,
        ObjectSetAside: Warning,
        ObjectNotDecoded: Warning,
        NotificationsFailing: Warning,
        ClientPolling: Info,
        RequestsThrottled: Info,
        WebhookSlow: Info,
        WebhookFailing: Info,
    }
    objects {
        CheckIncomplete: Warning,
        NamespacePartlyChecked: Info,
        NotSettled: Info,
        WritersFighting: Info,
        ManifestNotApplied: Info,
        NodeNotReady: Warning,
        NodeSilent: Warning,
        NodeRuntimeDown: Warning,
        NodeStartsNoPods: Warning,
        NodeRuntimeOutdated: Warning,
        NodeRuntimeSettingsRefused: Warning,
        NodePressure: Warning,
        NodeUnreachable: Warning,
        NodeClockSkew: Warning,
        NodeDiskFull: Warning,
        NodeDiskFillingUp: Warning,
        NodeCertificateExpiring: Warning,
        NodeCertificateExpired: Warning,
        NodeRulesRefused: Warning,
        NodeEgressPolicyGap: Warning,
        NodeNameserversLost: Warning,
        NodeNameserversSilent: Info,
        NodeNameserversMissing: Info,
        NodeNameserverLoop: Warning,
        NodeAddressShared: Warning,
        HostAddressLost: Warning,
        HostShrunk: Warning,
        HostWouldNotStart: Warning,
        HostChanged: Info,
        NodeIngressPortTaken: Warning,
        NodeAddressNotAnnounced: Warning,
        NodePanicked: Warning,
        NodeCordoned: Info,
        NodeStaysCordoned: Warning,
        NodeNotReporting: Info,
        NodesNotProbed: Info,
        VolumeLost: Warning,
        VolumeDiskMissing: Warning,
        LocalVolumeStranded: Warning,
        VolumeBackupFailing: Warning,
        VolumeBackupOverdue: Warning,
        VolumeBackupMissing: Warning,
        VolumeBackupOnSameHost: Info,
        VolumeSkippedByVelero: Warning,
        VolumeOversized: Info,
        VolumeFull: Warning,
        VolumeNearlyFull: Info,
        VolumeStrayCopy: Info,
        VolumeOperationStuck: Info,
        VolumeOperationFailed: Info,
        DeletedDataExpiring: Info,
        ClaimPending: Info,
        ClaimRequestFailed: Warning,
        ClaimLost: Warning,
        ImageLost: Warning,
        ImageHasOneCopy: Warning,
        WorkloadDown: Warning,
        WorkloadNotReady: Info,
        RolloutStalled: Warning,
        ReplicasMissing: Warning,
        CronJobFailing: Warning,
        JobFailed: Info,
        AutoscalerFailing: Warning,
        AutoscalerInactive: Info,
        HelmReleaseStuck: Warning,
        PodUnschedulable: Info,
        PodGated: Info,
        PodWithoutScheduler: Info,
        PodImagePullFailing: Info,
        PodCrashLooping: Info,
        PodVolumeNotMounted: Info,
        PodVolumeNotAttached: Info,
        PodNotStarting: Info,
        PodCreationRefused: Info,
        ServiceDown: Warning,
        ServiceWithoutEndpoints: Info,
        LoadBalancerPending: Info,
        LoadBalancerAddressLost: Warning,
        LoadBalancerPoolInvalid: Warning,
        IngressProxyWithoutAddress: Warning,
        IngressNoLongerServed: Warning,
        IngressNotServed: Info,
        IngressBackendMissing: Info,
        BackendLost: Warning,
        IngressClosed: Warning,
        IngressHostRefused: Warning,
        RouteClosed: Warning,
        GatewayNoLongerServed: Warning,
        GatewayNotServed: Info,
        RouteNotServed: Info,
        ServedCertificateExpired: Warning,
        ServedCertificateExpiring: Warning,
        ServedCertificateUnusable: Warning,
        AcmeFailing: Warning,
        ApiServiceUnavailable: Warning,
        WebhookWithoutBackend: Warning,
        WebhookSkipped: Info,
        DefinitionNotEstablished: Warning,
        DefinitionNotListable: Warning,
        HelmControllerMissing: Info,
        NamespaceStuck: Info,
        DnsSettingsIgnored: Info,
    }
}

impl FindingName {
    /// The name with this text, if this version knows it.
    pub fn of(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|name| name.as_str() == text)
    }

    /// The state of a cluster that has this finding.
    pub fn health(self) -> ClusterHealth {
        match (self, self.severity()) {
            (Self::NoQuorum | Self::NoLeader | Self::ApiUnavailable, _) => ClusterHealth::Unavailable,
            (
                Self::ServerNotChecked
                | Self::ServerCheckIncomplete
                | Self::CheckIncomplete
                | Self::NotSettled,
                _,
            ) => ClusterHealth::Unknown,
            (_, FindingSeverity::Info) => ClusterHealth::Healthy,
            (_, FindingSeverity::Warning | FindingSeverity::Critical) => ClusterHealth::Degraded,
        }
    }
}

impl ClusterHealth {
    /// The states from best to worst. The metric `kontiki_health` has a series for each.
    pub const ALL: [Self; 4] = [Self::Healthy, Self::Unknown, Self::Degraded, Self::Unavailable];

    /// The word in JSON and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unknown => "unknown",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

impl FindingSeverity {
    /// The word in JSON and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_each_name_with_its_severity() {
        let page = include_str!("../../../../docs/reference/findings.md");
        let mut listed = Vec::new();

        for line in page
            .lines()
            .filter(|line| line.starts_with("| `") && line[3..].starts_with(char::is_uppercase))
        {
            let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();

            let [name, severity, _subject, meaning, next] = cells[..] else {
                panic!("five cells: {line}")
            };

            assert!(!meaning.is_empty() && !next.is_empty(), "{line}");
            listed.push(format!("{} {severity}", name.trim_matches('`')));
        }

        let row = |name: &FindingName| format!("{} {}", name.as_str(), name.severity().as_str());
        let mut known: Vec<String> = FindingName::ALL.iter().map(row).collect();
        listed.sort();
        known.sort();
        assert_eq!(listed, known);
    }
}
