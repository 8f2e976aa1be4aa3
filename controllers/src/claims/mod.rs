//! Creates ResourceClaims from the templates that pods name, releases them when their pods have ended, and evicts the
//! pods of tainted devices. The scheduler allocates the devices.
//!
//! Upstream: `pkg/controller/resourceclaim`, `pkg/controller/devicetainteviction`.

mod plan;
mod release;
mod taints;
mod templates;

use runtime::{Cache, Source};

use self::plan::Claim;
pub(crate) use self::plan::{EXTENDED, FINALIZER, generated_name, owned_by};
use crate::gated::GatedResources;
use crate::views::Pod;
use crate::{Starter, resources};

pub(crate) fn start(starter: &mut Starter<'_>, gated: &GatedResources, pods: &Cache<Pod>) {
    let claims = Cache::<Claim>::new();
    templates::start(starter, pods, &claims);
    release::start(starter, pods, &claims);
    taints::start(starter, gated, pods, &claims);
    starter.follow(&claims, Source::all(&resources::RESOURCE_CLAIMS));
}
