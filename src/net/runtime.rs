//! The executor, behind the few calls the server needs of it.
//!
//! One executor runs on one thread. Its tasks are woken in the order in which their wake-ups came,
//! which the turn relies on (see [`core_loop`](crate::core_loop)): a task woken while others are
//! runnable runs after them.
//!
//! It only runs tasks. What they wait for from outside is in a [`ReadySet`](super::readiness) and
//! among the [`timers`](super::timers), and one of them attends to both on behalf of all: it sleeps
//! in the kernel once nobody else can go on. So the executor never finds itself without a task, and
//! its own sleep, which takes half a dozen system calls, is not used.
//!
//! Invariant: everything here but [`ExecutorSettings`] and [`ExecutorThread`] is used on an
//! executor's own thread only.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::thread::JoinHandle;
use std::time::Duration;

use glommio::{GlommioError, LocalExecutorBuilder, Placement};
use pin_project_lite::pin_project;
use rustix::thread::{CpuSet, sched_setaffinity};

use super::interrupts::Interrupts;
use super::time_slice::ask_for_short_slices;

/// Memory an executor registers with each of its three rings for file IO, in bytes: the least that
/// it takes. Locked memory is scarce (often 8 MiB for all processes of a user), and none is used.
const IO_MEMORY_BYTES: usize = 64 << 10;

/// Places in each of those rings, which some kernels count as locked memory. They carry nothing but
/// the executor's own timers.
const RING_PLACES: usize = 16;

/// The stack of a core, of which only what is used is resident. A script whose calls are as deep as
/// Lua allows takes nearly the 2 MiB that threads have otherwise.
const STACK_BYTES: usize = 4 << 20;

/// How often the executor looks at what it waits for itself, which is nothing here but the end of
/// its main task.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long an executor sleeps at most. It is not meant to sleep at all while there are tasks. But
/// where its preemption timer rings before it has run the first task of a round, as happens when a
/// thread is stopped at that point for longer than [`POLL_INTERVAL`], it takes the round for an
/// idle one, and nothing of its own would ever wake it again.
const SLEEP_MAX: Duration = Duration::from_millis(100);

thread_local! {
    /// How often tasks of this thread's executor have run.
    static RUNS: Cell<u64> = const { Cell::new(0) };
    /// Whether the main task of this thread's executor has ended.
    static IS_OVER: Cell<bool> = const { Cell::new(false) };
}

/// How a core's executor runs.
#[derive(Clone, Debug)]
pub struct ExecutorSettings {
    /// Name of its thread.
    pub name: String,
    /// The CPU it is pinned to, or none to leave the choice to the kernel.
    pub cpu: Option<usize>,
}

/// Why an executor could not start, or how it ended.
#[derive(Debug, thiserror::Error)]
pub enum ExecutorError {
    /// The kernel does not let it stay on this CPU.
    #[error("it cannot be pinned to CPU {0} ({1}): choose other `--cpus`, or `--pin float`")]
    NotPinned(usize, io::Error),
    /// The kernel refused something it needs.
    #[error("the executor cannot run: {0}")]
    Failed(String),
}

impl<T> From<GlommioError<T>> for ExecutorError {
    fn from(error: GlommioError<T>) -> Self {
        ExecutorError::Failed(error.to_string())
    }
}

/// The thread of a started executor.
#[derive(Debug)]
pub struct ExecutorThread<T: Send + 'static>(JoinHandle<Result<T, ExecutorError>>);

impl<T: Send + 'static> ExecutorThread<T> {
    /// Waits for its main task to end.
    ///
    /// # Errors
    /// If the executor never ran, or its thread panicked.
    pub fn join(self) -> Result<T, ExecutorError> {
        let panicked = |_| Err(ExecutorError::Failed("its thread panicked".to_owned()));
        self.0.join().unwrap_or_else(panicked)
    }
}

/// Starts a thread with an executor and runs on it what `main` makes.
///
/// # Errors
/// If the thread cannot be started. What fails on it is told by [`ExecutorThread::join`].
pub fn start_executor<M, F, T>(
    settings: &ExecutorSettings,
    main: M,
) -> Result<ExecutorThread<T>, ExecutorError>
where
    M: FnOnce() -> F + Send + 'static,
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let failed = |error: io::Error| ExecutorError::Failed(error.to_string());
    let settings = settings.clone();
    let thread = std::thread::Builder::new().name(settings.name.clone()).stack_size(STACK_BYTES);
    let handle = thread.spawn(move || {
        let _interrupts = Interrupts::start(SLEEP_MAX).map_err(failed)?;
        if let Err(error) = ask_for_short_slices() {
            tracing::debug!(%error, "the kernel lets this core run in slices of its own choice");
        }
        if let Some(cpu) = settings.cpu {
            pin_to(cpu).map_err(|error| ExecutorError::NotPinned(cpu, error))?;
        }
        let executor = LocalExecutorBuilder::new(Placement::Unbound)
            .io_memory(IO_MEMORY_BYTES)
            .ring_depth(RING_PLACES)
            .preempt_timer(POLL_INTERVAL)
            .make()?;
        let main = async move {
            let output = main().await;
            IS_OVER.set(true);
            output
        };
        Ok(executor.run(Counted { future: main }))
    });
    handle.map(ExecutorThread).map_err(failed)
}

/// Keeps this thread on one CPU. The executor would first look for that in `/sys`, which a
/// container may lack, or have with other numbers than the kernel's.
fn pin_to(cpu: usize) -> io::Result<()> {
    if cpu >= CpuSet::MAX_CPU {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut cpus = CpuSet::new();
    cpus.set(cpu);
    Ok(sched_setaffinity(None, &cpus)?)
}

/// Whether the main task has ended. Whoever could go on for ever ends then, too.
pub fn is_over() -> bool {
    IS_OVER.get()
}

/// Starts a task of this executor, which runs until it ends by itself. It first runs once the
/// caller has returned to the executor, so that the caller may hold borrows.
///
/// # Panics
/// Outside of an executor.
pub fn spawn(future: impl Future<Output = ()> + 'static) {
    let queue = glommio::executor().current_task_queue();
    let task = glommio::spawn_local_into(Counted { future }, queue);
    task.expect("the queue that a task runs in exists").detach();
}

pin_project! {
    /// A task that is counted each time it runs.
    struct Counted<F> {
        #[pin]
        future: F,
    }
}

impl<F: Future> Future for Counted<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        RUNS.set(RUNS.get() + 1);
        self.project().future.poll(context)
    }
}

/// Lets every runnable task run, and those that it makes runnable, but no more than `rounds` of
/// them. Returns whether the task that calls it is then the only one that could go on.
pub async fn let_others_run(rounds: u32) -> bool {
    for _ in 0..rounds {
        let before = RUNS.get();
        yield_now().await;
        // This task has run, too.
        if RUNS.get() == before + 1 {
            return true;
        }
    }
    false
}

/// Lets every other runnable task run first.
pub async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Runs a test on an executor of its own. One that waits for ever fails after half a minute.
#[cfg(test)]
pub fn on_an_executor<F: Future<Output = ()> + 'static>(test: impl FnOnce() -> F + Send + 'static) {
    let (ends, ended) = flume::bounded::<()>(1);
    let settings = ExecutorSettings { name: "test".to_owned(), cpu: None };
    let main = || async move {
        // Dropped, and thereby the channel closed, however the test ends.
        let _ends = ends;
        test().await;
    };
    let thread = start_executor(&settings, main).expect("an executor");
    let end = ended.recv_timeout(Duration::from_secs(30));
    assert_eq!(end, Err(flume::RecvTimeoutError::Disconnected), "the test waits for ever");
    thread.join().expect("the test holds");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::cpus::available;

    #[test]
    fn an_executor_runs_on_its_cpu_alone_or_says_that_it_cannot() {
        let run_on = |cpu| {
            let settings = ExecutorSettings { name: "test".to_owned(), cpu };
            start_executor(&settings, || async { available() }).expect("a thread").join()
        };
        let all = available();
        assert_eq!(run_on(None).expect("an executor"), all);
        assert_eq!(run_on(all.last().copied()).expect("an executor"), all[all.len() - 1..]);
        for absent in [CpuSet::MAX_CPU - 1, CpuSet::MAX_CPU] {
            let outcome = run_on(Some(absent));
            assert!(matches!(outcome, Err(ExecutorError::NotPinned(..))), "{outcome:?}");
        }
    }
}
