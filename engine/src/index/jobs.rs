//! The threads for background work. Each kind of work has one, so that a long build does not delay drains.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::sync::mpsc::{self, SyncSender};

use rustix::process::{getpriority_process, setpriority_process};

const QUEUE_MAX: usize = 1024;

#[derive(Clone, Copy)]
pub enum Lane {
    /// Lookups wait for this work, so it has their priority.
    Short,
    Long,
}

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub struct Jobs([OnceLock<SyncSender<Job>>; 2]);

impl Jobs {
    /// Returns false if the job was dropped.
    pub fn add(&self, lane: Lane, job: impl FnOnce() + Send + 'static) -> bool {
        self.0[lane as usize].get_or_init(|| start(lane)).try_send(Box::new(job)).is_ok()
    }
}

fn start(lane: Lane) -> SyncSender<Job> {
    let (name, niceness) = match lane {
        Lane::Short => ("index-short", 0),
        Lane::Long => ("index-long", 10),
    };
    let (queue, jobs) = mpsc::sync_channel::<Job>(QUEUE_MAX);
    let run = move || {
        // On Linux, each thread has its own priority. A failure only makes the work less polite.
        let _ = getpriority_process(None).and_then(|own| setpriority_process(None, own + niceness));
        jobs.into_iter().for_each(|job| drop(catch_unwind(AssertUnwindSafe(job))));
    };
    // A thread cannot raise the priority that it inherits, so the runtime starts it.
    crate::runtime::handle().spawn(async move { std::thread::Builder::new().name(name.into()).spawn(run).map(drop) });
    queue
}
