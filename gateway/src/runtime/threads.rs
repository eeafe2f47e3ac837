//! Worker threads, each with its own single-threaded runtime.
//!
//! A client connection stays on one thread and uses that thread's replica connections. This avoids cross-thread
//! wake-ups and keeps a request's state in one CPU's cache.

use std::cell::Cell;
use std::io;
use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Maximum number of worker threads. They share the routing lock, so more threads would mostly wait for it.
const MAX_THREADS: usize = 16;

thread_local! {
    static NUMBER: Cell<usize> = const { Cell::new(0) };
}

/// Returns the number of worker threads: one per CPU, up to `MAX_THREADS`.
pub fn count() -> usize {
    static COUNT: LazyLock<usize> = LazyLock::new(|| {
        let processors = std::thread::available_parallelism();
        processors.map_or(1, NonZeroUsize::get).min(MAX_THREADS)
    });
    *COUNT
}

/// Returns the current worker's index, or 0 on any other thread.
pub fn current() -> usize {
    NUMBER.get()
}

/// The worker threads. Dropping this stops them and cancels their tasks.
pub struct WorkerPool {
    threads: Vec<Worker>,
    _stop: DropGuard,
}

struct Worker {
    runtime: Handle,
    /// Each task holds a clone, so that the reference count is the thread's load.
    load: Arc<()>,
}

impl WorkerPool {
    /// Starts the workers. Fails if the process reaches its thread or file descriptor limit.
    pub fn start() -> io::Result<Self> {
        let shutdown = CancellationToken::new();
        let stop = shutdown.clone().drop_guard();
        let threads = (0..count()).map(|index| Worker::start(index, shutdown.clone()));
        Ok(Self {
            threads: threads.collect::<io::Result<_>>()?,
            _stop: stop,
        })
    }

    /// Spawns a task on the thread with the fewest tasks.
    pub fn spawn(&self, tasks: &mut JoinSet<()>, task: impl Future<Output = ()> + Send + 'static) {
        let threads = self.threads.iter();
        let thread = threads.min_by_key(|thread| Arc::strong_count(&thread.load));
        let thread = thread.expect("there is at least one thread");
        let load = Arc::clone(&thread.load);
        let task = async move {
            task.await;
            drop(load);
        };
        tasks.spawn_on(task, &thread.runtime);
    }
}

impl Worker {
    fn start(index: usize, shutdown: CancellationToken) -> io::Result<Self> {
        // Build the runtime on the new thread: if spawning the thread failed, dropping a runtime here would panic.
        let (sender, started) = std::sync::mpsc::channel();
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                NUMBER.set(index);
                let _ = sender.send(Ok(runtime.handle().clone()));
                runtime.block_on(shutdown.cancelled());
            }
            Err(error) => drop(sender.send(Err(error))),
        };
        let name = format!("gateway-{index}");
        std::thread::Builder::new().name(name).spawn(run)?;
        Ok(Self {
            runtime: started.recv().map_err(io::Error::other)??,
            load: Arc::default(),
        })
    }
}
