//! Maps DuckDB connections to their session's inputs, so that no connection can read those of another session.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use arrow_schema::SchemaRef;

use crate::duckdb::{BatchSource, Connection, Database, InputReader, InputSource};
use crate::input::{Input, SessionInputs};

/// The connections of one instance.
pub struct ConnectionInputs {
    database: Weak<Database>,
    connections: Mutex<HashMap<u64, Weak<SessionInputs>>>,
}

impl ConnectionInputs {
    pub fn new(database: &Arc<Database>) -> Arc<Self> {
        Arc::new(Self { database: Arc::downgrade(database), connections: Mutex::default() })
    }

    pub fn add(&self, connection_id: u64, session: &Arc<SessionInputs>) {
        self.lock().insert(connection_id, Arc::downgrade(session));
    }

    pub fn remove(&self, connection_id: u64) {
        self.lock().remove(&connection_id);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Weak<SessionInputs>>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl InputSource for ConnectionInputs {
    fn open(&self, connection_id: u64, number: u64) -> Result<Arc<dyn InputReader>, String> {
        let session = self.lock().get(&connection_id).and_then(Weak::upgrade).ok_or("this connection has no inputs")?;
        let input = session.get(number).ok_or_else(|| format!("there is no input {number} in this session"))?;
        Ok(Arc::new(SessionInput { input, database: self.database.clone() }))
    }
}

struct SessionInput {
    input: Arc<Input>,
    database: Weak<Database>,
}

impl InputReader for SessionInput {
    fn schema(&self) -> Result<SchemaRef, String> {
        self.input.schema().map_err(|e| e.to_string())
    }

    fn rows(&self) -> Option<u64> {
        self.input.rows()
    }

    fn converter(&self) -> Result<Connection, String> {
        let database = self.database.upgrade().ok_or("the database is closing")?;
        database.connect().map_err(|e| e.message)
    }

    fn scan(self: Arc<Self>) -> Result<BatchSource, String> {
        let reader = self.input.clone().reader().map_err(|e| e.to_string())?;
        Ok(Box::new(move || reader.clone().next_batch().map_err(|e| e.to_string())))
    }
}
