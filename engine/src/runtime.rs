//! The threads on which all requests to catalogs and object stores run.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

/// The runtime has a thread for each core, within these limits. It also decrypts responses and encodes Parquet.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 16;

pub fn handle() -> &'static Handle {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        let threads = std::thread::available_parallelism().map_or(0, usize::from).clamp(THREADS_MIN, THREADS_MAX);
        let runtime = Builder::new_multi_thread().worker_threads(threads).thread_name("io").enable_all().build();
        runtime.expect("could not start the I/O threads")
    });
    RUNTIME.handle()
}
