//! Finds cached descriptors whose files were removed, replaced or truncated from outside.
//!
//! A removed replica is not put back, because the master copies it from the others. The next operation on it
//! must fail, though, so that nothing more is acknowledged.

use std::fs::File;
use std::io;
use std::sync::Arc;

use rustix::fs::{AtFlags, statat};
use rustix::io::Errno;

use super::{Files, OpenFile};
use crate::held::{is_same_file, put_back};

impl Files {
    /// Records that a file ends at or after `end`, or exactly there after a truncation.
    pub(in crate::disk) fn on_written(&self, name: &str, end: u64, is_exact: bool) {
        if let Some(cached) = self.lock().open.get_mut(name) {
            cached.written_end = if is_exact { end } else { cached.written_end.max(end) };
        }
    }

    /// Fails if a write to the file would leave a gap where acknowledged bytes were.
    pub(in crate::disk) fn check_not_truncated(&self, name: &str) -> io::Result<()> {
        match self.lock().open.get(name) {
            Some(cached) if cached.is_truncated => Err(Errno::NOENT.into()),
            _ => Ok(()),
        }
    }

    /// Compares every cached descriptor with its name. Errors of the disk are left to the next operation.
    pub(in crate::disk) fn close_stale(&self) {
        let open = self.lock().open.clone();
        for (name, OpenFile { file, written_end, is_truncated: was_truncated, .. }) in open {
            match statat(self.directory.fd(), &*name, AtFlags::empty()) {
                Err(Errno::NOENT) => self.changing(&[&name], || ()),
                Err(_) => {}
                Ok(found) if is_same_file(&file, &found).unwrap_or(true) => {
                    if was_truncated || found.st_size.unsigned_abs() < written_end {
                        self.compare_length(&name, &file);
                    }
                }
                Ok(_) => self.on_replaced(&name, &file),
            }
        }
    }

    /// Looks at a file's length while no operation runs, because the daemon truncates files too.
    fn compare_length(&self, name: &str, file: &Arc<File>) {
        let _paused = self.directory.held().pause_changes();
        let Ok(metadata) = file.metadata() else { return };
        if let Some(cached) = self.lock().open.get_mut(name).filter(|cached| Arc::ptr_eq(&cached.file, file))
        {
            cached.is_truncated = metadata.len() < cached.written_end;
        }
    }

    /// Continues with the file that has taken a name. If this process has written to the original, that takes
    /// the name back, because a copy may lack the last writes.
    fn on_replaced(&self, name: &Arc<str>, original: &Arc<File>) {
        let _paused = self.directory.held().pause_changes();
        let cached = self.lock().open.get(name).map(|cached| (cached.file.clone(), cached.written_end));
        // The daemon itself may have replaced the file meanwhile.
        let Some((_, written_end)) = cached.filter(|(file, _)| Arc::ptr_eq(file, original)) else { return };
        if written_end == 0 {
            return self.changing(&[name], || ());
        }
        let path = self.directory.path().join(&**name);
        match put_back(&self.directory, name, original) {
            Ok(copy) => {
                tracing::error!(alarm = true, "{} was replaced; it was put back", path.display());
                let mut cache = self.lock();
                cache.changes += 1;
                if let Some(cached) = cache.open.get_mut(name) {
                    cached.file = Arc::new(copy);
                }
            }
            Err(error) => {
                tracing::error!(
                    alarm = true,
                    "{} was replaced, and can't be put back: {error}",
                    path.display()
                );
                if let Some(cached) = self.lock().open.get_mut(name) {
                    cached.is_truncated = true;
                }
            }
        }
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        self.close_stale();
    }
}
