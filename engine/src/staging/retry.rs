//! How long a clean-up waits for the object store: few tries and quick ones, because whoever waits wants an answer, and
//! what is not removed now is tried again later.

use std::time::Duration;

use coldfront_lake::store::Limits;
use object_store::{BackoffConfig, RetryConfig};

const REQUEST_LIMIT: Duration = Duration::from_secs(5);

pub fn limits() -> Limits {
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
    Limits { request: REQUEST_LIMIT, retries: RetryConfig { max_retries: 2, retry_timeout: REQUEST_LIMIT, backoff } }
}
