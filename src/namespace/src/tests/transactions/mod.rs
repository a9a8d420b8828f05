//! Changes of names, and migrations, across ministries.

mod cluster;
mod equivalence;
mod migration;
mod remove_tree;
mod steps;
