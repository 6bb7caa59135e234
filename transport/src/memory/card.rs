//! Tells the simulated card of `tests/card` which memory returns to a pool or a region. Only our own tests build this module.

use std::{ffi::c_void, mem};

use once_cell::race::OnceBox;

type Hook = extern "C" fn(*const u8, usize);

/// Fails the run if the process is on the card, and an unfinished post may still touch `memory`.
pub(super) fn given_back(memory: &[u8]) {
    static HOOK: OnceBox<Option<Hook>> = OnceBox::new();

    // SAFETY: only the card has this symbol, with this type, and it is never unloaded.
    let find = || unsafe {
        mem::transmute::<*mut c_void, Option<Hook>>(libc::dlsym(libc::RTLD_DEFAULT, c"card_given_back".as_ptr()))
    };
    if let Some(hook) = HOOK.get_or_init(|| find().into()) {
        hook(memory.as_ptr(), memory.len());
    }
}
