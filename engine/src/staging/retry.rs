//! The retry policy for removing staged objects. Retries are few and short, because a client may be waiting and
//! recovery tries again later.

use std::time::Duration;

use coldfront_lake::store::Limits;
use object_store::{BackoffConfig, RetryConfig};

const REQUEST_LIMIT: Duration = Duration::from_secs(5);

pub fn limits() -> Limits {
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
    Limits { request: REQUEST_LIMIT, retries: RetryConfig { max_retries: 2, retry_timeout: REQUEST_LIMIT, backoff } }
}
