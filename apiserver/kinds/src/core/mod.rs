//! Kinds of the core group, one file or folder per kind, and the rules that API requests and admission apply
//! to them.
//!
//! Upstream: `pkg/registry/core`, `pkg/apis/core`.

pub mod binding;
pub mod claims;
mod componentstatus;
mod configmap;
mod endpoints;

mod gojson;
mod keypair;
mod limitrange;
pub mod limits;
mod namespace;
mod node;
pub(crate) mod persistentvolume;
mod persistentvolumeclaim;
pub mod pod;
pub mod podtemplate;
mod replicationcontroller;
mod resourcequota;
mod secret;
pub mod service;
pub(crate) mod serviceaccount;
pub(crate) mod workload;

pub(crate) mod event;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    let mut strategies: Vec<&'static dyn Strategy> = vec![
        &componentstatus::ComponentStatusStrategy,
        &configmap::ConfigMapStrategy,
        &endpoints::EndpointsStrategy,
        &event::CoreEventStrategy,
        &limitrange::LimitRangeStrategy,
        &namespace::NamespaceStrategy,
        &node::NodeStrategy,
        &persistentvolume::PersistentVolumeStrategy,
        &persistentvolumeclaim::PvcStrategy,
        &replicationcontroller::ReplicationControllerStrategy,
        &resourcequota::ResourceQuotaStrategy,
        &secret::SecretStrategy,
        &service::ServiceStrategy,
        &serviceaccount::ServiceAccountStrategy,
    ];

    strategies.extend(pod::strategies());
    strategies.extend(podtemplate::strategies());
    strategies
}
