//! Tests of the policy.

mod candidates;
mod fixture;
mod limits;
mod modelled;
mod real_loads;
mod resources;
mod rules;
mod settings;
