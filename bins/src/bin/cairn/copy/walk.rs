//! Concurrent tree traversal. Many entries are processed at once, because each mostly waits for I/O.

use std::cmp::Reverse;

use anyhow::Result;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

/// Maximum number of entries in flight.
pub(crate) const MAX_CONCURRENCY: usize = 16;

/// Files of at least this size take several permits. More concurrency would use memory without being faster.
const LARGE: u64 = 8 * 1024 * 1024;

/// Returns how many of the [`MAX_CONCURRENCY`] permits a file takes.
pub(crate) fn places(length: u64) -> u32 {
    if length < LARGE { 1 } else { MAX_CONCURRENCY as u32 / 2 }
}

/// Runs `work` on each item and on the items that it returns, so a directory precedes its contents. Each
/// failure is passed to `ended`. If that returns an error, the walk stops and drops the work in flight.
pub(crate) async fn walk<T>(
    first: Vec<T>,
    work: impl AsyncFn(T) -> Result<Vec<T>>,
    mut ended: impl FnMut(Result<()>) -> Result<()>,
) -> Result<()> {
    let mut due: Vec<T> = first.into_iter().rev().collect();
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < MAX_CONCURRENCY
            && let Some(item) = due.pop()
        {
            running.push(work(item));
        }
        match running.next().await {
            None => return Ok(()),
            Some(Ok(more)) => due.extend(more.into_iter().rev()),
            Some(Err(error)) => ended(Err(error))?,
        }
    }
}

/// Sorts deeper directories first, because finishing a parent may remove this user's access to it.
pub(crate) fn inner_first<T>(paths: &mut [(String, T)]) {
    paths.sort_by_key(|(path, _)| Reverse(path.matches('/').count()));
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[tokio::test]
    async fn walk_visits_each_item_once_and_stops_only_on_fatal_errors() {
        let (now, max, done) = (Cell::new(0), Cell::new(0), RefCell::new(Vec::new()));
        let work = async |n: u32| {
            now.set(now.get() + 1);
            max.set(max.get().max(now.get()));
            tokio::task::yield_now().await;
            now.set(now.get() - 1);
            done.borrow_mut().push(n);
            if n % 7 == 6 {
                return Err(anyhow::anyhow!("{n}"));
            }
            Ok(if n < 50 { vec![2 * n + 1, 2 * n + 2] } else { Vec::new() })
        };
        let mut failures = 0;
        let count = |failure: Result<()>| {
            failures += usize::from(failure.is_err());
            Ok(())
        };
        walk(vec![0], &work, count).await.unwrap();
        assert_eq!(failures, done.borrow().iter().filter(|n| **n % 7 == 6).count());
        let mut seen = done.take();
        seen.sort_unstable();
        assert!(seen.is_sorted_by(|a, b| a < b) && seen.len() > 50, "{seen:?}");
        assert_eq!(max.get(), MAX_CONCURRENCY);
        assert!(walk(vec![0], &work, |failure| failure).await.is_err());
    }
}
