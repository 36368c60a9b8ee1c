//! The supervisor's main loop, which starts the enabled services, restarts them if they exit, and stops them at
//! shutdown.

use std::{
    io,
    os::unix::process::ExitStatusExt,
    process::{Child, Command, ExitStatus},
    time::{Duration, Instant},
};

use pgrx::{
    bgworkers::{BackgroundWorker, SignalWakeFlags},
    pg_guard, pg_sys,
};

use super::{children, commands, erasures::Erasures, is_shutting_down, reload_config};
use crate::{
    engine::client::outage,
    gucs::{starts_engine, supervises},
    pg::xact,
};

/// A service that has run this long has started successfully, which resets its backoff.
const HEALTHY_AFTER: Duration = Duration::from_secs(1);
const BACK_OFF_MIN: Duration = Duration::from_millis(20);
const BACK_OFF_MAX: Duration = Duration::from_secs(10);
/// How long a stopping service may take to roll back and clean up.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// Maximum sleep time of the loop. Signals, including SIGCHLD, wake it immediately.
const TICK: Duration = Duration::from_secs(5);

const ENGINE: &str = "engine";

/// A program that the supervisor keeps running.
struct Service {
    name: &'static str,
    /// Whether the settings enable the service.
    is_enabled: fn() -> bool,
    /// Builds the command that starts the service.
    command: fn() -> io::Result<Command>,
    /// Whether to restart the service when a reload changes its command. The engine is not restarted, to keep its
    /// sessions.
    restarts_on_reload: bool,
    state: State,
    back_off: Duration,
}

/// What a service is doing.
enum State {
    Running {
        child: Child,
        command: Box<Command>,
        since: Instant,
    },
    /// The service is due to start at this time.
    Waiting(Instant),
    /// The service is disabled.
    Off,
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_supervisor_main(_arg: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(
        SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM | SignalWakeFlags::SIGCHLD,
    );
    let mut services = [
        Service::new(ENGINE, starts_engine, commands::engine, false),
        Service::new("archiver", || runs_maintenance("archiver"), || commands::serve("archiver"), true),
        Service::new("compactor", || runs_maintenance("compactor"), || commands::serve("compactor"), true),
        Service::new("endpoint", || supervises("endpoint"), commands::endpoint, true),
    ];
    let mut erasures = Erasures::default();
    loop {
        erasures.pass_on();
        let nap = services.iter_mut().map(Service::reconcile).min().unwrap_or(TICK);
        if !BackgroundWorker::wait_latch(Some(nap.clamp(Duration::from_millis(1), TICK))) {
            break;
        }
        reload_config();
    }
    // Stop the engine last, because the other programs use it.
    services.iter_mut().rev().for_each(Service::stop);
}

/// Whether a maintenance program should run. A standby inherits the settings of its primary, which already runs the
/// programs, so it starts them only after promotion, within one tick.
fn runs_maintenance(name: &str) -> bool {
    supervises(name) && !xact::is_on_standby() && !is_shutting_down()
}

impl Service {
    fn new(
        name: &'static str,
        is_enabled: fn() -> bool,
        command: fn() -> io::Result<Command>,
        restarts_on_reload: bool,
    ) -> Self {
        let state = State::Waiting(Instant::now());
        Self { name, is_enabled, command, restarts_on_reload, state, back_off: BACK_OFF_MIN }
    }

    /// Starts or stops the service to match the settings. Returns the time until it needs attention again.
    fn reconcile(&mut self) -> Duration {
        let enabled = (self.is_enabled)();
        match &mut self.state {
            State::Running { .. } if !enabled => {
                self.stop();
                self.state = State::Off;
            }
            State::Running { command, .. } if self.restarts_on_reload && differs(command, self.command) => {
                self.stop();
                self.state = State::Waiting(Instant::now());
            }
            State::Running { .. } => self.watch(),
            State::Waiting(_) if !enabled => self.state = State::Off,
            State::Off if enabled => {
                self.expect_quick_start();
                self.state = State::Waiting(Instant::now());
            }
            State::Waiting(_) | State::Off => {}
        }
        if matches!(self.state, State::Waiting(at) if Instant::now() >= at) {
            self.start();
        }
        match self.state {
            State::Waiting(at) => at.saturating_duration_since(Instant::now()),
            State::Running { .. } | State::Off => TICK,
        }
    }

    /// Schedules a restart if the process has exited.
    fn watch(&mut self) {
        let State::Running { child, since, .. } = &mut self.state else { return };
        let uptime = since.elapsed();
        match child.try_wait() {
            Ok(None) => {}
            Ok(Some(status)) => {
                if uptime >= HEALTHY_AFTER {
                    self.expect_quick_start();
                }
                pgrx::log!(
                    "coldfront: the {} ended ({}); it starts again in {} ms",
                    self.name,
                    describe(status),
                    self.back_off.as_millis()
                );
                self.retry();
            }
            Err(error) => {
                pgrx::warning!("coldfront: could not check the status of the {}: {error}", self.name);
                self.retry();
            }
        }
    }

    fn expect_quick_start(&mut self) {
        self.back_off = BACK_OFF_MIN;
        if self.name == ENGINE {
            outage::end();
        }
    }

    fn retry(&mut self) {
        self.state = State::Waiting(Instant::now() + self.back_off);
        self.back_off = (self.back_off * 2).min(BACK_OFF_MAX);
    }

    fn start(&mut self) {
        match (self.command)().and_then(|mut command| Ok((children::spawn(&mut command)?, Box::new(command)))) {
            Ok((child, command)) => {
                pgrx::log!("coldfront: {} started, process {}", self.name, child.id());
                self.state = State::Running { child, command, since: Instant::now() };
            }
            Err(error) => {
                pgrx::warning!("coldfront: could not start the {}: {error}", self.name);
                self.retry();
            }
        }
    }

    /// Sends SIGTERM, then SIGKILL after the grace period, and reaps the process.
    fn stop(&mut self) {
        let State::Running { child, .. } = &mut self.state else { return };
        let pid = libc::pid_t::try_from(child.id()).unwrap_or(0);
        // SAFETY: the child has not been reaped, so its PID cannot have been reused.
        unsafe { libc::kill(pid, libc::SIGTERM) };
        let deadline = Instant::now() + STOP_GRACE;
        while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        if matches!(child.try_wait(), Ok(None)) {
            pgrx::warning!("coldfront: killing the {} because it did not stop in time", self.name);
            if let Err(error) = child.kill().and_then(|()| child.wait().map(drop)) {
                pgrx::warning!("coldfront: could not reap the {}: {error}", self.name);
            }
        }
    }
}

/// Whether the current settings produce a different command from the one that was started.
fn differs(started: &Command, current: fn() -> io::Result<Command>) -> bool {
    current()
        .is_ok_and(|current| !started.get_args().eq(current.get_args()) || !started.get_envs().eq(current.get_envs()))
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown status".to_owned(),
    }
}
