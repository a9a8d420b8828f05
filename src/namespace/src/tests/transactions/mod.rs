//! Changes of names, and migrations, across ministries.

mod cluster;
mod coordination;
mod entry_copy;
mod equivalence;
mod feed;
mod migration;
mod orphan_queue;
mod remove_tree;
mod steps;
mod trash;
mod usage;
mod volumes;
