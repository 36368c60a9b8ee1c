//! `BlockRanges` adds cached heap rows to an input.

use coldfront_core::block_ranges::Request;
use coldfront_core::frame::{Failure, Frame, Kind};

use super::{json, parse};
use crate::error;
use crate::input::block_ranges::attach;
use crate::server::worker::{Response, Worker};

pub fn block_ranges(worker: &Worker, frame: &Frame) -> Result<Response, Failure> {
    let input = |number| {
        worker.session.inputs.get(number).ok_or_else(|| error::protocol(format!("input {number} is not open")))
    };
    match parse(frame)? {
        Request::Attach(request) => {
            let cache = &worker.session.engine.instances.cache.columns;
            json(Kind::Done, &attach(cache, &*input(request.input)?, &request)?)
        }
        Request::Refuse(number) => {
            input(number)?.refuse_wanted();
            json(Kind::Done, &())
        }
    }
}
