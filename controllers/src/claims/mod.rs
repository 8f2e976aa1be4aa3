//! Creates ResourceClaims from the templates that pods name, releases them when their pods have ended, and evicts the
//! pods of tainted devices. The scheduler allocates the devices.
//!
//! Upstream: `pkg/controller/resourceclaim`, `pkg/controller/devicetainteviction`.

mod plan;
mod release;
mod taints;
mod templates;

use controller_runtime::{Cache, WatchSource};

use self::plan::IndexedResourceClaim;
pub(crate) use self::plan::{EXTENDED, FINALIZER, generated_name, owned_by};
use crate::gated::GatedResources;
use crate::views::Pod;
use crate::{ControllerContext, resources};

pub(crate) fn start(context: &mut ControllerContext<'_>, gated: &GatedResources, pods: &Cache<Pod>) {
    let claims = Cache::<IndexedResourceClaim>::new();
    templates::start(context, pods, &claims);
    release::start(context, pods, &claims);
    taints::start(context, gated, pods, &claims);
    context.follow(&claims, WatchSource::all(&resources::RESOURCE_CLAIMS));
}
