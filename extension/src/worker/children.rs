//! Starts the programs of a worker, and ensures that none of them outlives it.
//!
//! A postmaster that is process 1 of a container inherits every orphan, and restarts the server if one is killed.

use std::{
    cell::RefCell,
    io,
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    sync::Once,
};

use pgrx::pg_sys;

thread_local! {
    static STARTED: RefCell<Vec<u32>> = const { RefCell::new(Vec::new()) };
}

pub fn spawn(command: &mut Command) -> io::Result<Child> {
    static REGISTER: Once = Once::new();
    // SAFETY: the callback cannot fail. Unlike a destructor, it also runs after a FATAL error.
    REGISTER.call_once(|| unsafe { pg_sys::before_shmem_exit(Some(reap_all), pg_sys::Datum::null()) });
    // PostgreSQL signals the whole process group of a worker, but the worker decides when its programs stop.
    command.stdin(Stdio::null()).process_group(0);
    let worker = std::process::id();
    // SAFETY: the calls are async-signal-safe. They keep the program from inheriting the server's files and sockets,
    // and end it if the worker exits without running its callbacks, as in a crash or an immediate shutdown.
    unsafe {
        command.pre_exec(move || {
            libc::close_range(3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC as libc::c_int);
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGQUIT);
            if libc::getppid().cast_unsigned() != worker {
                libc::_exit(1);
            }
            become_first_oom_victim();
            Ok(())
        });
    }
    let child = command.spawn()?;
    STARTED.with_borrow_mut(|started| {
        started.retain(|pid| is_unreaped(*pid));
        started.push(child.id());
    });
    Ok(child)
}

/// Makes the kernel kill this process before any of the server when memory runs out. The loss of a program fails only
/// the transactions that use it, whereas the loss of a backend ends all sessions.
///
/// This runs between `fork` and `exec`, so it must not allocate. Any process may raise its score, and a program that
/// cannot do so still starts.
fn become_first_oom_victim() {
    const HIGHEST: &[u8] = b"1000";
    // SAFETY: the calls are async-signal-safe, the path is a C string, and the length is that of the buffer.
    unsafe {
        let file = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
        if file >= 0 {
            libc::write(file, HIGHEST.as_ptr().cast(), HIGHEST.len());
            libc::close(file);
        }
    }
}

fn is_unreaped(pid: u32) -> bool {
    let mut info = std::mem::MaybeUninit::uninit();
    // SAFETY: the output pointer is valid, and WNOWAIT leaves the exit status to the owner of the `Child`.
    unsafe { libc::waitid(libc::P_PID, pid, info.as_mut_ptr(), libc::WEXITED | libc::WNOHANG | libc::WNOWAIT) == 0 }
}

unsafe extern "C-unwind" fn reap_all(_code: i32, _argument: pg_sys::Datum) {
    for pid in STARTED.try_with(RefCell::take).unwrap_or_default() {
        while is_unreaped(pid) {
            // SAFETY: the child has not been reaped, so its PID cannot have been reused.
            unsafe {
                libc::kill(pid.cast_signed(), libc::SIGKILL);
                libc::waitpid(pid.cast_signed(), std::ptr::null_mut(), 0);
            }
        }
    }
}
