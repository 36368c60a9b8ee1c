//! `CloseStream` closes a result stream before its end, and `CloseInputs` frees inputs. They have no response.

use coldfront_core::frame::{Frame, StreamId};

use crate::server::worker::Worker;

pub fn close_stream(worker: &mut Worker, frame: &Frame) {
    match frame.json::<StreamId>() {
        Ok(StreamId { stream }) => worker.streams.close(stream, &mut worker.scopes),
        Err(error) => {
            tracing::warn!(session = worker.session.number, %error, "could not decode a request to close a stream")
        }
    }
}

pub fn close_inputs(worker: &Worker, frame: &Frame) {
    match frame.json::<Vec<u64>>() {
        Ok(numbers) => numbers.into_iter().for_each(|number| worker.session.inputs.remove(number)),
        Err(error) => {
            tracing::warn!(session = worker.session.number, %error, "could not decode a request to close inputs")
        }
    }
}
