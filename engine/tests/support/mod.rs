//! The servers and clients that the tests share.

pub mod engine;
pub mod http;
pub mod scripted;
pub mod seaweed;
