//! Tests of the policy.

mod fixture;
mod limits;
mod modelled;
mod rules;
mod settings;
