//! Copies single files for mirrors, stashes and restores. Each of these has its own rules for names and attributes.

pub mod content;
pub mod draft;
pub mod new_file;
