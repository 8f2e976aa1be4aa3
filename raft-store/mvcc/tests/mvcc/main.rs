//! Compares the state machine with a simple model and with transcripts that serve as its specification.

mod model;
mod property;
mod sharing;
mod transcript;
mod wire;
