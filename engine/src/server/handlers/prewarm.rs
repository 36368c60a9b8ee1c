//! `Prewarm` loads a table's current snapshot into the cache.

use coldfront_core::frame::{Failure, Frame, Kind};
use coldfront_core::ident::TableRef;

use super::{instance, json, parse};
use crate::request::Request;
use crate::scan::Scan;
use crate::server::worker::{Response, Worker};

pub fn prewarm(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let (table, instance): (TableRef, _) = (parse(frame)?, instance(worker)?);
    let location = std::mem::take(&mut worker.places).into_iter().find(|location| location.table == table);
    let is_canceled = || request.is_cancelled();
    let metadata =
        instance.table_metadata(&table, location.as_ref().map(|location| &location.metadata), &is_canceled)?;
    let scan = Scan::open(&instance.objects, metadata, None, &is_canceled)?;
    json(Kind::Done, &instance.objects.wait(&is_canceled, scan.prewarm())?)
}
