//! POSIX reports no changes of files, so whoever needs them looks periodically.

use std::{
    os::fd::{AsFd, BorrowedFd},
    path::Path,
};

use crate::os::types::FileEvent;

pub enum FileWatch {}

impl FileWatch {
    pub fn new() -> Option<Self> {
        None
    }

    pub fn watch(&mut self, _: &Path) {}

    pub fn take(&self, _: &Path, _: impl FnMut(FileEvent)) {}
}

impl AsFd for FileWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match *self {}
    }
}
