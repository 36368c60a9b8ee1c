//! `Describe` returns the definition of a table. It does not fix the state in which the transaction sees the table.

use coldfront_core::frame::{Describe, Failure, Frame, Kind, Scope};
use coldfront_core::sqlstate;
use coldfront_lake::LakeError;

use super::{instance, json, parse};
use crate::catalog::client;
use crate::error::failure;
use crate::instance::description;
use crate::request::Request;
use crate::server::worker::{Response, Worker};

pub fn describe(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let Describe { table, scope } = parse(frame)?;
    let location = std::mem::take(&mut worker.places).into_iter().find(|location| location.table == table);
    if let Some(own) = worker.scopes.existing(scope).filter(|_| scope == Scope::Write)
        && let Some(metadata) = own.lake.table_at(&table, own.lake.savepoint())?
    {
        return json(Kind::Done, &description(&metadata));
    }
    let (instance, is_canceled) = (instance(worker)?, || request.is_cancelled());
    let found = instance.describe(&table, location.as_ref().map(|location| &location.metadata), &is_canceled);
    if found.as_ref().is_err_and(|failure| failure.sqlstate == sqlstate::UNDEFINED_TABLE) {
        let namespace = client::load_namespace(instance.require_catalog()?, &table.namespace);
        if let Err(LakeError::NotFound { .. }) = instance.objects.wait(&is_canceled, async { Ok(namespace.await) })? {
            let message = format!("the namespace of Iceberg table {table} does not exist");
            return Err(failure(sqlstate::UNDEFINED_SCHEMA, message));
        }
    }
    json(Kind::Done, &found?)
}
