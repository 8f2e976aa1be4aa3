//! The simulator's own tests. They are one program, because each program of the profile `sim` takes a minute to link.

mod broken;
mod distant;
mod seeds;

/// A run makes many small allocations, most of which are freed soon.
#[global_allocator]
static ALLOCATOR: allocator::Mimalloc = allocator::Mimalloc;
