//! What the flags of upstream's API server switch on and off. Only a server for the tests of an operator differs from the
//! defaults: the servers of a cluster must agree with each other, so they have settings instead.
//!
//! Upstream: `pkg/kubeapiserver/options`.

use crate::resources::settings::LiveSettings;
use access::pki::IssuedCertificate;
use std::collections::BTreeMap;

/// The options in which a server for tests can differ from the server of a cluster.
#[derive(Clone)]
pub struct ServerOptions {
    /// The admission plugins that run.
    pub plugins: AdmissionPlugins,
    /// Whether a deletion adds the finalizers of the garbage collector.
    pub collects_garbage: bool,
    /// Whether containers may be privileged.
    pub allows_privileged: bool,
    /// Whether bootstrap tokens are credentials.
    pub accepts_bootstrap_tokens: bool,
    /// The longest lifetime of a requested token.
    pub token_seconds_max: Option<i64>,
    /// Makes the server do only what upstream's does when no other component runs.
    pub standalone: Option<StandaloneOptions>,
    /// What clients are told about the flags of the server.
    pub notice: Option<FlagNotice>,
}

/// A server without controllers. It creates no objects of its own kind, does no work that upstream leaves to a controller,
/// and exempts no write from webhooks and policies.
#[derive(Clone, Default)]
pub struct StandaloneOptions {
    /// The settings by name. The ConfigMap of the settings has no meaning.
    pub settings: BTreeMap<String, String>,
    /// The data of the ConfigMap from which aggregated API servers read whose certificates they accept.
    pub authentication: BTreeMap<String, String>,
    /// The certificate that the server shows to aggregated API servers.
    pub proxy_client: Option<IssuedCertificate>,
}

/// A text about the flags, for a client that does not show the log of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlagNotice {
    /// A warning in the response to a read of the namespace `default`.
    Warning(String),
    /// That warning, and the error of every other request for a resource.
    Refusal(String),
}

/// A set of admission plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdmissionPlugins(u64);

/// Why the name of a plugin cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PluginError {
    /// Upstream has no such plugin.
    #[error("there is no such admission plugin")]
    Unknown,
    /// Only upstream has the plugin.
    #[error("kontiki does not have this admission plugin")]
    Missing,
}

/// Declares the plugins with upstream's names.
macro_rules! plugins {
    (on: $($on:ident)*; off: $($off:ident)*;) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum AdmissionPlugin { $($on,)* $($off,)* }

        /// The plugins that upstream enables by default.
        const ON: &[(AdmissionPlugin, &str)] = &[$((AdmissionPlugin::$on, stringify!($on))),*];
        const OFF: &[(AdmissionPlugin, &str)] = &[$((AdmissionPlugin::$off, stringify!($off))),*];
    };
}

plugins! {
    on: CertificateApproval CertificateSigning CertificateSubjectRestriction ClusterTrustBundleAttest
        DefaultIngressClass DefaultStorageClass
        DefaultTolerationSeconds LimitRanger MutatingAdmissionPolicy MutatingAdmissionWebhook NamespaceLifecycle
        NodeDeclaredFeatureValidator PersistentVolumeClaimResize PodGroupProtection PodGroupWorkloadExists
        PodResizeValidator PodSecurity PodTopologyLabels Priority ResourceQuota RuntimeClass ServiceAccount
        StorageObjectInUseProtection TaintNodesByCondition ValidatingAdmissionPolicy ValidatingAdmissionWebhook;
    off: AlwaysPullImages DenyServiceExternalIPs ExtendedResourceToleration LimitPodHardAntiAffinityTopology
        NodeRestriction OwnerReferencesPermissionEnforcement;
}

/// Plugins that do nothing in upstream either: the first never does, and the second needs a gate that cannot be enabled.
const IDLE: [&str; 2] = ["AlwaysAdmit", "JobValidation"];

/// Plugins that are off by default, and that only upstream has.
const MISSING: [&str; 7] = [
    "AlwaysDeny",
    "EventRateLimit",
    "ImagePolicyWebhook",
    "NamespaceAutoProvision",
    "NamespaceExists",
    "PodNodeSelector",
    "PodTolerationRestriction",
];

impl Default for ServerOptions {
    fn default() -> Self {
        let mut plugins = AdmissionPlugins::of_upstream();
        plugins.0 |= bit(AdmissionPlugin::NodeRestriction);

        Self {
            plugins,
            collects_garbage: true,
            allows_privileged: true,
            accepts_bootstrap_tokens: true,
            token_seconds_max: None,
            standalone: None,
            notice: None,
        }
    }
}

impl ServerOptions {
    /// Whether a plugin runs.
    pub(crate) fn has(&self, plugin: AdmissionPlugin) -> bool {
        self.plugins.0 & bit(plugin) != 0
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.standalone.is_some()
    }
}

impl StandaloneOptions {
    pub(crate) fn settings(&self) -> LiveSettings {
        // The server takes the place of kube-apiserver, so its flags have upstream's defaults.
        let mut settings = LiveSettings::of(&mvcc::View::default(), &api_objects::settings::EARLIER_DEFAULTS);

        for (name, value) in &self.settings {
            if let Err(reason) = settings.set(name, value) {
                tracing::warn!(setting = name, reason, "ignoring a setting of the server");
            }
        }

        settings
    }
}

impl AdmissionPlugins {
    /// The plugins that upstream enables by default.
    pub fn of_upstream() -> Self {
        Self(ON.iter().map(|(plugin, _)| bit(*plugin)).sum())
    }

    /// Adds a plugin.
    ///
    /// # Errors
    /// The server has no plugin of this name.
    pub fn enable(&mut self, name: &str) -> Result<(), PluginError> {
        if MISSING.contains(&name) {
            return Err(PluginError::Missing);
        }

        self.0 |= named(name)?;
        Ok(())
    }

    /// Removes a plugin.
    ///
    /// # Errors
    /// Upstream has no plugin of this name.
    pub fn disable(&mut self, name: &str) -> Result<(), PluginError> {
        self.0 &= !named(name)?;
        Ok(())
    }
}

fn bit(plugin: AdmissionPlugin) -> u64 {
    1 << plugin as u8
}

/// The bit of a plugin; none for a plugin that never runs.
fn named(name: &str) -> Result<u64, PluginError> {
    match ON.iter().chain(OFF).find(|(_, known)| *known == name) {
        Some((plugin, _)) => Ok(bit(*plugin)),
        None if IDLE.contains(&name) || MISSING.contains(&name) => Ok(0),
        None => Err(PluginError::Unknown),
    }
}
