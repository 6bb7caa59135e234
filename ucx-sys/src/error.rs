//! Errors that occur when UCX is loaded.

use std::fmt;
use std::path::PathBuf;

/// An attempt to open a library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The name or path that was passed to the dynamic linker.
    pub library: PathBuf,
    /// The dynamic linker's error message.
    pub reason: String,
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.library.display(), self.reason)
    }
}

/// Why UCX could not be loaded. The result of the first [`load`](crate::load) stays the same for the life of the
/// process.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The environment variable `UCRPC_UCX_LIBRARY` is `none`.
    #[error("ucx is switched off by UCRPC_UCX_LIBRARY=none")]
    Disabled,
    /// No library could be opened.
    #[error("ucx was not found ({})", join(tried))]
    NotFound {
        /// All attempts, in order. Never empty.
        tried: Vec<Attempt>,
    },
    /// The library is older than 1.13.
    #[error("ucx {}.{}.{} is too old, 1.13 is needed", found.0, found.1, found.2)]
    TooOld {
        /// The version that was found: major, minor, release.
        found: (u32, u32, u32),
    },
    /// The library lacks functions that every UCX since 1.13 has. It is not UCX, or an incomplete build.
    #[error("{} lacks {}", library.display(), names.join(", "))]
    MissingSymbol {
        /// The library that was opened.
        library: PathBuf,
        /// The missing functions. Never empty.
        names: Vec<&'static str>,
    },
    /// The process has another UCX, for instance from NIXL or an MPI library. Either `UCRPC_UCX_LIBRARY` names a different one, or
    /// another thread has loaded it at the same moment.
    #[error(
        "the process already has {}, so it cannot use {}: unset UCRPC_UCX_LIBRARY, or set it to the folder of the former",
        present.display(),
        wanted.display()
    )]
    Conflict {
        /// The libucs that the process already has.
        present: PathBuf,
        /// The libucp that would have been the second.
        wanted: PathBuf,
    },
}

fn join(tried: &[Attempt]) -> String {
    tried.iter().map(Attempt::to_string).collect::<Vec<_>>().join("; ")
}
