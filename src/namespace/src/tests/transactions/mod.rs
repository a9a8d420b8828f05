//! Changes of names, and migrations, across ministries.

mod cluster;
mod equivalence;
mod migration;
mod orphan_queue;
mod remove_tree;
mod steps;
