//! The entry point of `coldfront-engine`: argument parsing, startup and shutdown.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use anyhow::Context;
use clap::Parser;
use coldfront_core::frame::StuckStatement;
use coldfront_engine::cache::{self, Cache, CacheSettings, ColumnSettings};
use coldfront_engine::cli::{Cli, Settings, SettingsError};
use coldfront_engine::duckdb::settings::Limits;
use coldfront_engine::duckdb::{REQUIRED_VERSION, allocator, exempt_gateway_from_proxy, library_version};
use coldfront_engine::index::{self, Store};
use coldfront_engine::journal::JournalDir;
use coldfront_engine::metrics;
use coldfront_engine::raw::gateway::Gateway;
use coldfront_engine::server::engine::Engine;
use coldfront_engine::server::listen::{ListenError, Server};
use coldfront_engine::server::pool::Instances;
use coldfront_engine::server::watchdog::{self, Watchdog};
use coldfront_engine::spill::Spill;
use coldfront_engine::state::{StateDir, StateError};
use coldfront_telemetry::http::{self, IfInUse};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tikv_jemallocator::Jemalloc;
use tokio::signal::unix::{SignalKind, signal};

/// DuckDB also allocates through jemalloc. The C library's allocator took a third of the time of a short query.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// The arguments or the configuration are invalid. clap uses the same code.
const EXIT_USAGE: u8 = 2;
/// Something in the environment is missing or cannot be used.
const EXIT_ENVIRONMENT: u8 = 3;
/// Another engine is already running.
const EXIT_IN_USE: u8 = 4;

/// The engine warns if it cannot open this many files.
const OPEN_FILES_ADVISED: u64 = 16_384;

/// The interval at which a supervised engine checks that its socket still exists.
const SOCKET_INTERVAL: Duration = Duration::from_secs(1);

/// Tells the engine, as JSON, for which statements it has restarted itself.
const RESTART_VARIABLE: &str = "COLDFRONT_RESTARTED_FOR";

fn main() -> ExitCode {
    coldfront_core::core_files::prevent();
    exempt_gateway_from_proxy();
    let cli = Cli::parse();
    if let Err(error) = coldfront_telemetry::log::start("engine") {
        tracing::warn!("{error}; using the default log settings");
    }
    match run(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::from(exit_code(&error))
        }
    }
}

fn exit_code(error: &anyhow::Error) -> u8 {
    let in_use = matches!(error.downcast_ref(), Some(StateError::InUse { .. }))
        || matches!(error.downcast_ref(), Some(ListenError::InUse { .. }));
    match error.is::<SettingsError>() {
        true => EXIT_USAGE,
        false if in_use => EXIT_IN_USE,
        false => EXIT_ENVIRONMENT,
    }
}

fn run(cli: &Cli) -> anyhow::Result<()> {
    let settings = cli.settings()?;
    // After an upgrade has replaced the file, its path could no longer be found.
    let program = env::current_exe().context("could not find the engine's own program")?;
    if cli.die_with_parent {
        end_with_parent()?;
    }
    let found = library_version();
    anyhow::ensure!(
        found == REQUIRED_VERSION,
        "libduckdb.so has version {found}, but the engine requires {REQUIRED_VERSION}"
    );
    raise_open_file_limit();
    // Signals are caught from here on, so that a stop during start-up is clean too.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut terminate, mut interrupt) = {
        let _entered = runtime.enter();
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?)
    };
    let recorder = metrics::install()?;
    let state = StateDir::open(&settings.state_dir)?;
    let server = start(&settings, &state)?;
    if let Some(total_mb) = settings.memory_total_mb {
        allocator::limit_to(total_mb << 20)?;
    }
    if let Some(address) = settings.metrics_listen {
        // A conflict over the metrics port must not make tables unavailable.
        let if_in_use = IfInUse::Retry { setting: "coldfront.engine_metrics_listen" };
        let server = server.clone();
        http::start(address, if_in_use, recorder, move || server.health())?;
        metrics::note_served();
    }
    let accepting = server.clone();
    std::thread::Builder::new().name("accept".into()).spawn(move || accepting.run())?;
    tracing::info!(socket = %settings.socket.display(), version = env!("CARGO_PKG_VERSION"), duckdb = library_version(), "ready");
    tracing::info!(
        memory_total_mb = settings.memory_total_mb,
        memory_limit_mb = settings.memory_limit_mb,
        threads = settings.threads,
        machine_memory_mb = settings.machine.memory_mb,
        "limits"
    );
    let stuck = runtime.block_on(async {
        tokio::select! {
            biased;
            _ = terminate.recv() => None,
            _ = interrupt.recv() => None,
            () = await_removal(&settings.socket), if cli.die_with_parent => {
                tracing::warn!("the socket was removed, so the engine exits to be started again");
                None
            }
            stuck = await_restart(&server) => Some(stuck),
        }
    });
    if let Some(stuck) = stuck {
        tracing::warn!("restarting to end a canceled statement that is still running");
        // This keeps the process ID, so it works under any supervisor. An orderly stop would wait for that statement.
        let reason = serde_json::to_string(&stuck)?;
        let error = Command::new(program).args(env::args_os().skip(1)).env(RESTART_VARIABLE, reason).exec();
        return Err(error).context("could not restart the engine");
    }
    tracing::info!("stopping");
    server.stop();
    Ok(())
}

async fn await_restart(server: &Server) -> Vec<StuckStatement> {
    let former = env::var(RESTART_VARIABLE).ok().and_then(|text| serde_json::from_str(&text).ok());
    let mut watchdog = Watchdog::new(former.unwrap_or_default());
    loop {
        tokio::time::sleep(watchdog::INTERVAL).await;
        if let Some(stuck) = server.reason_to_restart(&mut watchdog) {
            return stuck;
        }
    }
}

/// No new session could reach an engine whose socket a cleaner of temporary files has removed.
async fn await_removal(socket: &Path) {
    while socket.try_exists().unwrap_or(true) {
        tokio::time::sleep(SOCKET_INTERVAL).await;
    }
}

fn start(settings: &Settings, state: &StateDir) -> anyhow::Result<Arc<Server>> {
    coldfront_engine::free_space::configure(settings.min_free_space_mb);
    let gateway = Gateway::start().context("could not listen on a loopback port for the Iceberg gateway")?;
    let spill = Spill::new(state.spill_dir(), settings.spill_limit_mb);
    let limits = Limits {
        extension_dir: settings.extension_dir.clone(),
        spill_dir: state.spill_dir(),
        memory_total_mb: settings.memory_total_mb,
        memory_limit_mb: settings.memory_limit_mb,
        threads: settings.threads,
        spill_limit_mb: settings.spill_limit_mb,
        is_role_memory: false,
        temp_file_kb: None,
    };
    let journals = JournalDir::open(state.journal_dir()).context("could not read the staging journals")?;
    coldfront_engine::findings::open(state.findings_file());
    let (wake, woken) = std::sync::mpsc::channel();
    let cache_dir = settings.cache_dir.clone().unwrap_or_else(|| state.cache_dir());
    let in_cache = settings.cache_dir.as_ref().map(|cache| index::directory_in_cache(cache, &settings.state_dir));
    let index_dir = in_cache.unwrap_or_else(|| state.index_dir());
    let [former_cache_dir, former_index_dir] = state.former_dirs();
    discard_unused([state.cache_dir(), former_cache_dir], &cache_dir, cache::discard);
    discard_unused([state.index_dir(), former_index_dir], &index_dir, index::discard);
    let (column_bytes, shared_bytes) = limits.column_bytes();
    let cache = Cache::new(&CacheSettings {
        memory_mb: limits.cache_memory_mb(),
        directory: cache_dir,
        disk_mb: settings.cache_size_mb,
        columns: settings.columns.unwrap_or(ColumnSettings { bytes: column_bytes, is_eager: false }),
    });
    allocator::lend(cache.columns.clone(), shared_bytes);
    let indexes = Store::start(index_dir, limits.cache_memory_mb() / 4)?;
    let instances = Instances::new(limits, settings.machine, gateway, settings.head_age, journals, cache, wake.clone());
    let directories = [state.cache_dir(), state.index_dir(), state.spill_dir(), state.journal_dir()];
    let directories = directories.into_iter().chain(settings.cache_dir.clone()).collect();
    let engine = Engine::start(instances, spill, indexes, directories, (wake, woken))?;
    Ok(Server::bind(engine, &settings.socket)?)
}

/// Deletes the blocks or indexes in the directories that are not in use, because no erasure would reach their rows. Such a
/// directory may be a link to a disk that has other files too, so only those that `discard` recognizes go.
fn discard_unused(directories: [PathBuf; 2], in_use: &Path, discard: fn(&Path) -> io::Result<()>) {
    let in_use = in_use.canonicalize().ok();
    for directory in directories {
        if !directory.canonicalize().is_ok_and(|resolved| Some(resolved) != in_use) {
            continue;
        }
        if let Err(error) = discard(&directory) {
            tracing::warn!(directory = %directory.display(), %error, "could not delete the former cache; delete it yourself");
        }
        let _ = fs::remove_dir(&directory);
    }
}

/// Raises the soft limit to the hard limit. This process holds the sockets and files of all sessions, so the usual 1024
/// are too few.
fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!("could not raise the limit on open files: {error}");
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current.filter(|limit| *limit < OPEN_FILES_ADVISED) {
        tracing::warn!(
            "the engine can open only {limit} files; raise the hard limit (LimitNOFILE, ulimit -Hn) to at least {OPEN_FILES_ADVISED}"
        );
    }
}

/// Requests SIGTERM for when the parent exits, and checks that it has not exited already.
fn end_with_parent() -> anyhow::Result<()> {
    // The supervisor has chosen the signal already.
    if rustix::process::parent_process_death_signal()?.is_some() {
        return Ok(());
    }
    let parent = rustix::process::getppid();
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
        .context("could not set the parent-death signal")?;
    anyhow::ensure!(rustix::process::getppid() == parent, "the parent process exited during startup");
    Ok(())
}
