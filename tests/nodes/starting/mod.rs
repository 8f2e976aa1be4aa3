//! What a start does with a data directory that has lost a file, on a full disk, and on a host whose address, name or clock
//! has changed. `KONTIKI_STARTING=full` tries every damage on every file, with more data.

mod addresses;
mod agent;
mod changes;
mod damage;
mod host;
mod lost;
mod manifests;
mod site;
