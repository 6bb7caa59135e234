//! What a stream runs over. Everything takes `&self`, so that the halves of a stream can share it.

mod copy;
mod frames;
mod kernel;

pub(crate) use self::{frames::Frames, kernel::Kernel};

pub(crate) enum Wire {
    Kernel(std::sync::Arc<Kernel>),
    Frames(Box<Frames>),
}

/// Calls a method that both kinds of [`Wire`] have.
macro_rules! either {
    ($wire:expr, $($call:tt)*) => {
        match $wire {
            Wire::Kernel(wire) => wire.$($call)*,
            Wire::Frames(wire) => wire.$($call)*,
        }
    };
}
pub(crate) use either;
