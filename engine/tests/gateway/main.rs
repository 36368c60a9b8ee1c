//! Tests the Iceberg gateway against a scripted faulty catalog and against a real one.

mod bound;
mod commits;
mod faults;
mod http;
mod oauth;
mod passing;
mod real;
mod replicas;
mod scripted;
#[allow(dead_code, reason = "the lake tests use the rest")]
mod seaweed;
mod throttled;
