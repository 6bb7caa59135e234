//! Changes the environment of the process while other threads may read it.
//!
//! `setenv` frees the list of variables when it needs a longer one, so C code that is in `getenv` at that moment, such as
//! `getaddrinfo`, reads freed memory. This module makes a complete new list, and replaces the pointer to the old one in a
//! single store. It changes and frees no list, so a reader sees either the old variables or the new ones.

use std::ffi::{CString, c_char};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Mutex, PoisonError};

unsafe extern "C" {
    static mut environ: *mut *mut c_char;
}

/// The lists that were made here. Each ends with a null pointer. A process makes at most two.
static LISTS: Mutex<Vec<Vec<AtomicPtr<c_char>>>> = Mutex::new(Vec::new());

/// Adds the variables of `add` that are not set, and removes those that `remove` names.
pub(crate) fn change(add: &[(&str, &str)], remove: &[&str]) {
    if add.is_empty() && remove.is_empty() {
        return;
    }
    let mut lists = LISTS.lock().unwrap_or_else(PoisonError::into_inner);
    // `std` holds its lock while it copies the variables.
    let old: Vec<_> = std::env::vars_os().filter(|(name, _)| !remove.iter().any(|gone| name == gone)).collect();
    let new = add.iter().filter(|(name, _)| !old.iter().any(|(set, _)| set == name));
    let kept = old.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let all = kept.chain(new.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
    let entries = all.filter_map(|(name, value)| CString::new([name, b"=", value].concat()).ok());
    let list: Vec<_> = entries.map(CString::into_raw).chain([std::ptr::null_mut()]).map(AtomicPtr::new).collect();
    // SAFETY: `environ` is an aligned pointer that lives as long as the process, and POSIX lets a program assign a list of
    // its own to it. That list and its texts are never freed, and libc may write to its entries.
    unsafe { AtomicPtr::from_ptr(&raw mut environ) }.store(list.as_ptr().cast_mut().cast(), Ordering::Release);
    lists.push(list);
}
