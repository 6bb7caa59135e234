//! A duplicate of the program's descriptor that never releases the program's locks.
//!
//! Closing any descriptor of a file releases all locks of `fcntl` and `lockf` that the process has on it. So a duplicate that is dropped under
//! such a lock stays open, until another one is made or dropped after the lock has gone.

use std::borrow::Borrow;
use std::fs::File;
use std::io;
use std::sync::Arc;

use ucrpc_transport::__private::{Mutex, PerProcess, os};

use super::disk::SharedFile;

/// Duplicates are made only of files without a lock, so this has at most those that were in use when a lock was taken.
static DEFERRED: PerProcess<Mutex<Vec<File>>> = PerProcess::new(Mutex::default);

struct Duplicate(Option<File>);

/// Duplicates `file`, unless this process has a lock on it.
///
/// # Errors
///
/// If the process has no free descriptor.
pub fn duplicate_unlocked(file: &File) -> io::Result<Option<SharedFile>> {
    close_unlocked(None);
    if os::holds_record_lock(file) {
        return Ok(None);
    }
    Ok(Some(SharedFile(Arc::new(Duplicate(Some(file.try_clone()?))))))
}

/// Closes `file` and the deferred duplicates, except for those whose file is locked.
fn close_unlocked(file: Option<File>) {
    // Closing may wait for a disk, so it happens outside the mutex.
    let mut files = std::mem::take(&mut *DEFERRED.get().lock());
    files.extend(file);
    files.retain(|file| os::holds_record_lock(file));
    DEFERRED.get().lock().append(&mut files);
}

impl Borrow<File> for Duplicate {
    fn borrow(&self) -> &File {
        self.0.as_ref().expect("only the drop takes the file")
    }
}

impl Drop for Duplicate {
    fn drop(&mut self) {
        close_unlocked(self.0.take());
    }
}
