//! The simulator's own tests.

mod broken;
mod distant;
mod seeds;

// A run makes many small allocations, most of which are freed soon.
use allocator as _;
