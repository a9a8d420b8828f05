//! Changes of names across ministries.

mod cluster;
mod equivalence;
mod steps;
