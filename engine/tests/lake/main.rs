//! Tests the engine with a real catalog and object store (SeaweedFS): errors, transactions and the cleanup of staged
//! files.

mod errors;
#[path = "../gateway/http.rs"]
#[allow(dead_code)]
mod http;
mod one_by_one;
#[path = "../gateway/scripted.rs"]
#[allow(dead_code)]
mod scripted;
#[path = "../gateway/seaweed.rs"]
#[allow(dead_code)]
mod seaweed;
mod staging;
#[path = "../session/support.rs"]
#[allow(dead_code)]
mod support;
mod tables;
mod world;
