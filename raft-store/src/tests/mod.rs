//! Tests of the guarantees in docs/reference/guarantees.md, one file for each kind.

mod batches;
mod durability;
pub(crate) mod fixture;
mod killed;
mod levels;
mod members;
mod moving;
mod outcomes;
mod pacing;
mod recovery;
mod rollback;
mod sound;
mod watching;
mod wires;
mod witness;
