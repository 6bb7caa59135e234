//! The settings that the user has written into variables and UCX's files. They decide what ucrpc leaves alone when it makes a
//! context. Afterwards, UCX can say which values it uses.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// The name of all these files.
const FILE: &str = "ucx.conf";

/// Names of UCX's variables, with their values.
pub(super) type Written = BTreeMap<String, String>;

/// The library that the process has loaded.
static LIBRARY: OnceLock<(PathBuf, OwnFile)> = OnceLock::new();

/// Where UCX looks for its own file, seen from the folder of its libraries.
#[derive(Debug, Clone, Copy)]
pub(super) enum OwnFile {
    /// `../etc`, up to UCX 1.16.
    InEtc,
    /// `../etc/ucx`.
    InEtcUcx,
}

/// Reads the settings that are written in the variables, and in the files that `library` finds. A variable takes precedence.
pub(super) fn written(library: &Path, own: OwnFile) -> Written {
    read(library, own, |text| text.lines().filter_map(setting).collect())
}

fn read(library: &Path, own: OwnFile, parse: fn(&str) -> Written) -> Written {
    let folder = |name| std::env::var_os(name).map(PathBuf::from);
    let next_to_library = library.parent().map(|folder| match own {
        OwnFile::InEtc => folder.join("../etc"),
        OwnFile::InEtcUcx => folder.join("../etc/ucx"),
    });
    // In UCX's order: a later file replaces what an earlier one says.
    let folders = [
        Some(PathBuf::from("/etc/ucx")),
        next_to_library,
        folder("HOME"),
        folder("UCX_CONFIG_DIR"),
        Some(PathBuf::from(".")),
    ];
    let texts = folders.into_iter().flatten().filter_map(|folder| std::fs::read_to_string(folder.join(FILE)).ok());
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())));
    let lines = texts.flat_map(|text| parse(&text));
    lines.chain(variables.filter(|(name, _)| name.starts_with("UCX_"))).collect()
}

/// Notes where the library is, so that [`current`] reads its file too.
pub(super) fn note_library(path: &Path, own: OwnFile) {
    LIBRARY.get_or_init(|| (path.to_owned(), own));
}

/// The settings that are [`written`] for this process, as far as that is known without loading UCX. It leaves out the
/// sections for certain processors, in which UCX's own file changes the number of rails.
pub(super) fn current() -> Written {
    match LIBRARY.get() {
        Some((path, own)) => read(path, *own, unconditional),
        None => read(Path::new(""), OwnFile::InEtc, unconditional),
    }
}

/// The settings of a file that do not follow a condition of their section, such as `CPU model=Grace`.
fn unconditional(text: &str) -> Written {
    let mut settings = Written::new();
    let mut applies = true;

    for line in text.lines().map(str::trim) {
        match setting(line) {
            Some(setting) => settings.extend(applies.then_some(setting)),
            None if line.starts_with('[') => applies = true,
            None if line.starts_with(char::is_alphabetic) => applies = false,
            None => {}
        }
    }
    settings
}

/// The value of a setting that all transports over verbs share, such as `GID_INDEX`. The most specific name wins.
pub(super) fn of_verbs<'a>(settings: &'a Written, name: &str) -> Option<&'a str> {
    let prefixes = ["RC_MLX5_", "RC_VERBS_", "RC_", "IB_", ""];
    prefixes.iter().find_map(|prefix| settings.get(&format!("UCX_{prefix}{name}"))).map(String::as_str)
}

/// Over how many ports UCX may spread the data of a connection.
pub(super) fn rails(settings: &Written) -> u8 {
    let number = |kind: &str, default: u8| {
        let value = ["RAILS", "LANES"].iter().find_map(|word| settings.get(&format!("UCX_MAX_{kind}_{word}")));
        value.map_or(default, |value| value.parse().unwrap_or(if value == "auto" { default } else { u8::MAX }))
    };
    number("RNDV", 2).max(number("EAGER", 1)).max(1)
}

/// Parses a line. UCX may skip some sections on this machine. They count here, because a needless connection over TCP does
/// less harm than a wrong one over UCX.
fn setting(line: &str) -> Option<(String, String)> {
    let (name, value) = line.split_once(['=', ':'])?;
    let value = value.split(" ;").next().unwrap_or_default();
    let name = name.trim();
    name.starts_with("UCX_").then(|| (name.to_owned(), value.trim().to_owned()))
}

/// Parses a size in the format of UCX's settings: `8k`, `65536`, `1mb`.
pub(super) fn memory_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let text = text.trim_suffix('b');
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match &text[digits.len()..] {
        "" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(1 << shift)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_like_ucx_does() {
        for (text, bytes) in
            [("8k", Some(8192)), ("65536", Some(65536)), ("1MB", Some(1 << 20)), ("inf", None), ("", None)]
        {
            assert_eq!(memory_size(text), bytes, "{text:?}");
        }
    }

    #[test]
    fn the_rails_for_another_processor_do_not_count() {
        let special = "[New]\nCPU model=New\n\nUCX_MAX_RNDV_RAILS=4\n";
        let general = format!("{special}[Site]\n# why=because\nUCX_MAX_RNDV_RAILS=3\n{special}");
        assert_eq!([special, &general].map(|text| rails(&unconditional(text))), [2, 3]);
    }

    #[test]
    fn lines_are_parsed_like_ucx_does() {
        let found = |line| setting(line).map(|(name, value)| format!("{name}={value}"));
        for line in ["UCX_X=4k", " UCX_X = 4k ", "UCX_X: 4k ; why"] {
            assert_eq!(found(line).as_deref(), Some("UCX_X=4k"), "{line:?}");
        }
        for line in ["", "[Grace]", "CPU vendor=Nvidia", "# UCX_X=4k", "; UCX_X=4k"] {
            assert_eq!(found(line), None, "{line:?}");
        }
    }
}
