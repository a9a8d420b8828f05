//! Tests of the whole crate through commands and queries.

mod acls;
mod against_model;
mod check;
mod claims;
mod cold;
mod contents;
mod data_access;
mod grants;
mod level;
mod listing;
mod lists;
mod locks;
mod model;
mod names;
mod ownership;
mod replay;
mod schema;
mod sessions;
mod snapshots;
mod suspensions;
mod times;
mod transactions;
mod transfer;
mod unlogged;
mod without_room;
mod world;
