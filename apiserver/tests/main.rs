//! Requests to a whole server over a store in memory. The tests share one program, because each program takes long to build.

mod addresses;
mod aggregation;
mod answers;
mod api;
mod conversion;
mod credentials;
mod ending;
mod life;
mod lists;
mod loopback;
mod outgoing;
mod quota;
mod remotes;
mod saved_files;
mod streams;
mod traffic;
mod webhooks;
mod websocket;
