//! Background tasks of the API server: bootstrap objects, expiry of events, Leases and repairs. Where
//! possible, they send requests like a client.

mod ages;
mod api_services;
pub(crate) mod bootstrap;
mod expiry;
mod flow_objects;
mod flow_table;
mod presence;
mod repair;
pub(crate) mod reseal;
mod settings;

use crate::admission;
use crate::custom;
use crate::state::State;
use std::sync::Arc;

/// Starts all tasks that run until the server stops. The bootstrap objects exist at this point.
pub(crate) fn start(server: &Arc<State>) {
    custom::start(server);
    admission::follow_types(server);
    api_services::start(server);
    tokio::spawn(expiry::run(server.clone()));
    tokio::spawn(settings::run(server.clone()));
    tokio::spawn(ages::run(server.clone()));
    server.identities.start(&server.stopping);
    tokio::spawn(flow_table::run(server.clone()));
    tokio::spawn(presence::run(server.clone()));
    tokio::spawn(flow_objects::run(server.clone()));
    tokio::spawn(repair::run(server.clone()));
}
