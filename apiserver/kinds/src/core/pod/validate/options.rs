//! Relaxed validation rules for updates of objects that already violate a newer rule.
//!
//! An update must not fail because of a field that it does not change. If the stored object violates a rule
//! that was added after the field, the update may violate it too. All rules apply to new objects.

/// The rules that are relaxed in one validation.
#[derive(Debug, Clone, Default)]
pub(crate) struct PodValidationOptions {
    /// The spec belongs to a pod, not to a template.
    pub(crate) is_pod: bool,
    /// Accept any deletion cost.
    pub(super) any_deletion_cost: bool,
    /// Accept any text as a value in the selectors of pod affinity terms.
    pub(super) any_affinity_values: bool,
    /// Accept any text as a value in required node affinity.
    pub(super) any_node_affinity_values: bool,
    /// Accept amounts of huge pages that are not a multiple of the page size.
    pub(super) any_huge_pages: bool,
    /// Do not validate the selectors of spread constraints.
    pub(super) any_spread_selectors: bool,
    /// Validate the label keys of spread constraints by the older rule.
    pub(super) old_spread_keys: bool,
    /// Accept projected tokens at paths outside the volume.
    pub(super) any_token_path: bool,
    /// Accept sysctls of namespaces that are shared with the host.
    pub(super) any_sysctls: bool,
    /// Accept the operators `Lt` and `Gt` in tolerations.
    pub(super) comparing_tolerations: bool,
    /// Accept user namespaces with host networking.
    pub(super) users_with_host_network: bool,
    /// Accept user namespaces with block devices.
    pub(super) users_with_devices: bool,
    /// Accept SELinux change policies other than `Recursive`.
    pub(super) any_selinux_change: bool,
    /// Accept init containers other than sidecars with a restart on resize.
    pub(super) restarting_init_resize: bool,
}
