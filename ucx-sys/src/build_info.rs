//! Facts about the build of the running library.

use crate::Ucx;
use std::fmt;

/// The text of a debug assertion that every request passes. The compiler puts it into libucp only if assertions are
/// enabled. We found it in a build of 1.13.1 with assertions, and not in builds of 1.16, 1.19 and 1.22 without them.
const ASSERTION: &[u8] = b"!(req->flags & UCP_REQUEST_FLAG_COMPLETED)";

/// Facts about the build of the running library.
///
/// UCX has no function that reports its build: the configure line is compiled into the tool `ucx_info`, not into the
/// libraries.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BuildInfo {
    /// Whether UCX's assertions are enabled, so that misuse aborts the process. `Some(true)` is certain: the text of an
    /// assertion is in the library's file. `Some(false)` is very likely: it is not. `None` if the file can't be read.
    pub assertions: Option<bool>,
    /// Whether several threads can use the library (`UCS_THREAD_MODE_MULTI`). `None` if it does not say.
    pub multi_threaded: Option<bool>,
    /// Transport plug-ins next to the library (`libuct_*.so*` in its folder `ucx`), without prefix and suffix, sorted.
    /// Transports that are built into libuct itself (self, tcp, posix, sysv) are not included.
    pub plugins: Vec<String>,
}

impl fmt::Display for BuildInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |known: Option<bool>| match known {
            Some(true) => "on",
            Some(false) => "off",
            None => "unknown",
        };
        write!(f, "assertions {}, multi-threading {}, plug-ins: ", word(self.assertions), word(self.multi_threaded))?;
        f.write_str(if self.plugins.is_empty() { "none" } else { "" })?;
        f.write_str(&self.plugins.join(" "))
    }
}

impl Ucx {
    /// Collects facts about the library's build. This reads the library's file (1 to 3 MB), so do not call it often.
    pub fn build_info(&self) -> BuildInfo {
        let assertions = std::fs::read(self.path()).ok().map(|bytes| memchr::memmem::find(&bytes, ASSERTION).is_some());
        let multi_threaded = self.max_thread_level().ok().map(|level| level >= crate::UCS_THREAD_MODE_MULTI);
        let mut plugins: Vec<String> = self
            .path()
            .canonicalize()
            .ok()
            .and_then(|path| std::fs::read_dir(path.parent()?.join("ucx")).ok())
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| Some(crate::libraries::stem(&entry.path())?.strip_prefix("libuct_")?.to_owned()))
            .collect();
        plugins.sort();
        plugins.dedup();
        BuildInfo { assertions, multi_threaded, plugins }
    }
}
