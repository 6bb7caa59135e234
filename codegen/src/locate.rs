//! Finds the name by which a file is imported, and the file that a name means.

use std::{
    fs, io,
    path::{self, Path, PathBuf},
};

use protox::file::{FileResolver, IncludeFileResolver};

use crate::walk::invalid;

/// The file that an import of `name` reads.
pub(crate) fn find(folders: &[PathBuf], name: &Path) -> Option<PathBuf> {
    folders.iter().map(|folder| folder.join(name)).find(|path| path.is_file())
}

/// The name by which other files import `file`, which is a path or such a name already.
pub(crate) fn import_name(folders: &[PathBuf], file: &Path) -> io::Result<PathBuf> {
    let name = file.is_file().then(|| name_in(folders, file)).flatten();
    let Some(name) = name else {
        return match find(folders, file).filter(|_| file.is_relative()) {
            Some(_) => Ok(file.to_owned()),
            None if file.is_file() => {
                let folders: Vec<_> = folders.iter().map(|folder| folder.display().to_string()).collect();
                Err(invalid(format!("{} is not in any include path: {}", file.display(), folders.join(", "))))
            }
            None => Err(invalid(format!("there is no file {}", file.display()))),
        };
    };
    match find(folders, &name) {
        Some(found) if fs::canonicalize(&found)? != fs::canonicalize(file)? => {
            Err(invalid(format!("{} is hidden by {}, which is found first", file.display(), found.display())))
        }
        _ => Ok(name),
    }
}

/// Finds the first folder that contains `file`, however the two are spelt.
fn name_in(folders: &[PathBuf], file: &Path) -> Option<PathBuf> {
    type Spell = fn(&Path) -> Option<PathBuf>;
    let as_typed: Spell = |path| Some(path.to_owned());
    let absolute: Spell = |path| path::absolute(Path::new(".").join(path)).ok();
    let real: Spell = |path| fs::canonicalize(Path::new(".").join(path)).ok();
    // A symbolic link in an include folder counts by its own name, so the file itself is followed last.
    let in_real_folder: Spell = |path| {
        let folder = fs::canonicalize(Path::new(".").join(path.parent()?)).ok()?;
        Some(folder.join(path.file_name()?))
    };
    [(as_typed, as_typed), (absolute, absolute), (real, in_real_folder), (real, real)].into_iter().find_map(
        |(spell_folder, spell_file)| {
            let file = spell_file(file)?;
            let name = |folder: &PathBuf| IncludeFileResolver::new(spell_folder(folder)?).resolve_path(&file);
            folders.iter().find_map(name).map(PathBuf::from)
        },
    )
}
