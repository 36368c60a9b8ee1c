//! Tests the Iceberg gateway against a scripted faulty catalog and against a real one.

mod bound;
mod commits;
mod faults;
mod oauth;
mod passing;
mod real;
mod replicas;
mod throttled;
