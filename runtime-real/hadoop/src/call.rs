//! One call from Java: its arguments, its wait for the cluster, and its exception.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use cairn_client::name;
use jni::objects::{JByteArray, JClass, JValue};
use jni::{Env, EnvUnowned, Outcome, jni_sig, jni_str};
use tokio::runtime::Runtime;

use crate::failure::{Failure, Kind, Result};

const MAX_THREADS: usize = 4;
/// How often a waiting call checks whether its Java thread was interrupted.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

/// Exports functions as the static methods of `cairn.hadoop.Native` that have the given names.
macro_rules! natives {
    ($(
        $java_name:literal
        fn $name:ident($call:ident $(, $argument:ident: $type:ty)* $(,)?) -> $result:ty $body:block
    )*) => {$(
        #[unsafe(export_name = concat!("Java_cairn_hadoop_Native_", $java_name))]
        extern "system" fn $name<'local>(
            env: jni::EnvUnowned<'local>,
            class: jni::objects::JClass<'local>,
            $($argument: $type),*
        ) -> $result {
            $crate::call::run(env, &class, |$call| $body)
        }
    )*};
}

/// The Java thread that is making a call.
pub(crate) struct Call<'a, 'local> {
    /// Shared between a future that copies data to Java and the loop that polls it.
    pub(crate) env: RefCell<&'a mut Env<'local>>,
    pub(crate) class: &'a JClass<'local>,
}

/// Runs the body of a native method. A failure or a panic becomes a Java exception.
pub(crate) fn run<'local, T: Default>(
    mut env: EnvUnowned<'local>,
    class: &JClass<'local>,
    body: impl FnOnce(&Call<'_, 'local>) -> Result<T>,
) -> T {
    let outcome = env.with_env(|env| {
        let call = Call { env: RefCell::new(env), class };
        let result = catch_unwind(AssertUnwindSafe(|| {
            // The client's futures and destructors start timers and tasks.
            let _runtime = runtime()?.enter();
            body(&call)
        }));
        match result.unwrap_or_else(|panic| Err(Failure::of_panic(&*panic))) {
            Ok(value) => Ok(value),
            Err(failure) => call.throw(&failure).map(|()| T::default()),
        }
    });
    match outcome.into_outcome() {
        Outcome::Ok(value) => value,
        // An exception is pending, so Java ignores the value.
        Outcome::Err(_) | Outcome::Panic(_) => T::default(),
    }
}

/// Returns the runtime of all clients. The JVM does not know its threads, so they never delay its exit.
fn runtime() -> Result<&'static Runtime> {
    static RUNTIME: OnceLock<std::io::Result<Runtime>> = OnceLock::new();
    let started = RUNTIME.get_or_init(|| {
        let threads = thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("cairn-hadoop")
            .enable_all()
            .build()
    });
    started.as_ref().map_err(|error| Failure::other(format!("cannot start the client's threads: {error}")))
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

thread_local! {
    static WAKER: Waker = Arc::new(Unpark(thread::current())).into();
}

impl<'local> Call<'_, 'local> {
    /// Runs `work` on the calling thread, and drops it if the thread is interrupted.
    pub(crate) fn wait<T, E>(&self, work: impl Future<Output = std::result::Result<T, E>>) -> Result<T>
    where
        Failure: From<E>,
    {
        // `block_on` with a timeout would register a timer, which can cost a wake-up of another thread.
        let mut work = pin!(work);
        let mut checked_at = Instant::now();
        loop {
            let polled = WAKER.with(|waker| work.as_mut().poll(&mut Context::from_waker(waker)));
            if let Poll::Ready(result) = polled {
                return Ok(result?);
            }
            if checked_at.elapsed() >= INTERRUPT_INTERVAL {
                self.check_interrupt()?;
                checked_at = Instant::now();
            }
            thread::park_timeout(INTERRUPT_INTERVAL.saturating_sub(checked_at.elapsed()));
        }
    }

    fn check_interrupt(&self) -> Result<()> {
        let mut env = self.env.borrow_mut();
        if env.call_static_method(self.class, jni_str!("isInterrupted"), jni_sig!("()Z"), &[])?.z()? {
            return Err(Failure::new(Kind::Interrupted, "interrupted; a change may still take effect"));
        }
        Ok(())
    }

    /// Lets `Native` throw, because a lookup by name could find the classes of another class loader.
    fn throw(&self, failure: &Failure) -> jni::errors::Result<()> {
        let mut env = self.env.borrow_mut();
        if env.exception_check() {
            return Ok(());
        }
        let kind = env.byte_array_from_slice(failure.kind.java_name().as_bytes())?;
        let message = env.byte_array_from_slice(name::printable(&failure.message).as_bytes())?;
        let arguments = [JValue::Object(&kind), JValue::Object(&message)];
        env.call_static_method(self.class, jni_str!("fail"), jni_sig!("([B[B)V"), &arguments).map(drop)
    }

    pub(crate) fn bytes(&self, array: &JByteArray<'_>) -> Result<Vec<u8>> {
        Ok(self.env.borrow().convert_byte_array(array)?)
    }

    /// Returns a path or a file name in escaped form.
    pub(crate) fn path(&self, array: &JByteArray<'_>) -> Result<String> {
        Ok(name::escape(&self.bytes(array)?).into_owned())
    }

    pub(crate) fn text(&self, array: &JByteArray<'_>) -> Result<String> {
        String::from_utf8(self.bytes(array)?).map_err(|error| Failure::other(error.to_string()))
    }

    pub(crate) fn optional_text(&self, array: &JByteArray<'_>) -> Result<Option<String>> {
        if array.is_null() { Ok(None) } else { self.text(array).map(Some) }
    }

    pub(crate) fn array(&self, bytes: &[u8]) -> Result<JByteArray<'local>> {
        Ok(self.env.borrow_mut().byte_array_from_slice(bytes)?)
    }
}
