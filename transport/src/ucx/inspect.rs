//! A report about UCX in this process: the library, its build, its settings, transports and devices.

use std::path::{Path, PathBuf};

use ucx_sys as sys;

use super::{Context, Mlx5Obstacle, Scope, gids::PortAddress, lanes, queues::QueueSize, resources::UcxResource};
use crate::{config::Lanes, error::FallbackReason};

/// A setting of UCX for which this crate has a default.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UcxSetting {
    /// The environment variable.
    pub name: String,
    /// Its value.
    pub value: String,
    /// Whether the value is our default, because the user had not set the variable.
    pub is_default: bool,
    /// Whether UCX has seen the value. It has not if it read its environment earlier.
    pub acts: bool,
    /// The reason for the default.
    pub why: &'static str,
}

/// The UCX library that this process has loaded.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct UcxLibrary {
    /// Version of the library: major, minor, release.
    pub version: (u32, u32, u32),
    /// Path of the library's file. Empty if the dynamic linker does not know it.
    pub path: PathBuf,
    /// Whether UCX's assertions are enabled. Misuse then aborts the process, and small messages cost more. `None` if
    /// unknown.
    pub assertions: Option<bool>,
    /// Whether the library supports several threads. `None` if unknown.
    pub multi_threaded: Option<bool>,
    /// Transport plug-ins next to the library, without prefix and suffix: `ib`, `rdmacm`, `cma`.
    pub plugins: Vec<String>,
    /// Functions that are newer than UCX 1.13 and missing in this library.
    pub missing_symbols: Vec<&'static str>,
    /// Whether the library was in the process before ucrpc loaded it: preloaded, linked, or loaded by another library.
    pub was_in_process: bool,
    /// The settings for which ucrpc has a default.
    pub settings: Vec<UcxSetting>,
}

/// The state of UCX in this process.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct UcxReport {
    /// The library, or why it is not available.
    pub library: Result<UcxLibrary, FallbackReason>,
    /// The transports and devices that UCX has found, or why it does not start.
    pub resources: Result<Vec<UcxResource>, FallbackReason>,
    /// The settings that a peer must share, as text. Empty if UCX does not start.
    pub must_agree: String,
}

/// Reports the state of UCX. Loads and starts it if that has not happened yet.
///
/// Use this for diagnosis: it reads the library's file and opens the devices, which can take seconds. Loading UCX adds variables
/// to the environment of the process, like the first connection over UCX does.
pub fn ucx_report() -> UcxReport {
    let library = sys::load().map(library).map_err(lanes::not_loaded);
    let context = Context::get(Lanes::All, QueueSize::Usual);
    let mut report = report(library, context.clone());

    // `auto://` also uses the ports that need contexts of their own.
    if let (Ok(context), Ok(resources)) = (context, &mut report.resources) {
        let alone = |port: &PortAddress| Context::get(Scope::Ports(vec![port.clone()]), QueueSize::Usual).ok();
        resources.extend(context.apart.iter().filter_map(alone).flat_map(|other| other.resources.clone()));
        resources.sort();
    }
    report
}

/// Reports the state of UCX without loading or starting it. `None` if nothing has used it yet, although it may work.
pub fn ucx_report_so_far() -> Option<UcxReport> {
    let made = [Lanes::Rdma, Lanes::All].map(Context::made);
    if let Some(&context) = made.iter().flatten().flatten().next() {
        return Some(report(Ok(library(context.ucx)), Ok(context)));
    }
    let refused = made.into_iter().flatten().find_map(Result::err);
    let refused = refused.or_else(|| lanes::possible(Lanes::Rdma).err())?;
    Some(report(Err(refused.clone()), Err(refused)))
}

/// Starts UCX with these `lanes`, and returns what keeps this side from `rc_mlx5`, if anything does. The outer `None` says that UCX has no
/// RC on any of NVIDIA's cards.
pub fn mlx5_obstacle(lanes: Lanes) -> Option<Option<Mlx5Obstacle>> {
    Context::get(lanes, QueueSize::Usual).ok()?.devx.obstacle()
}

fn report(library: Result<UcxLibrary, FallbackReason>, context: Result<&Context, FallbackReason>) -> UcxReport {
    let must_agree = context.as_ref().map_or("", |context| context.settings()).to_owned();
    UcxReport { library, resources: context.map(|context| context.resources.clone()), must_agree }
}

fn library(ucx: &'static sys::Ucx) -> UcxLibrary {
    let build = ucx.build_info();
    let setting = |setting: &sys::Setting| UcxSetting {
        name: setting.name.clone(),
        value: setting.value.to_string_lossy().into_owned(),
        is_default: setting.source == sys::Source::OurDefault,
        acts: setting.effect != sys::Effect::TooLate,
        why: setting.why,
    };
    UcxLibrary {
        version: ucx.version(),
        path: Path::new(ucx.path()).to_owned(),
        assertions: build.assertions,
        multi_threaded: build.multi_threaded,
        plugins: build.plugins,
        missing_symbols: ucx.missing_optional_symbols().to_vec(),
        was_in_process: ucx.was_in_process(),
        settings: ucx.effective_defaults().iter().map(setting).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_names_the_library_and_tcp() {
        let report = ucx_report();
        let library = report.library.expect("this test needs UCX");
        assert!(library.version >= (1, 13, 0) && library.path.exists(), "{library:?}");
        let resources = report.resources.expect("this test needs UCX");
        assert!(resources.iter().any(|r| r.transport == "tcp" && r.device == "lo"), "{resources:?}");
        assert!(report.must_agree.starts_with("ucx=1."), "{}", report.must_agree);
    }
}
