//! Reads `.proto` files and what they import, as `protoc` does. protox compiles them.

use std::{
    cell::RefCell,
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    rc::Rc,
};

use prost_types::{FileDescriptorProto, FileDescriptorSet};
use protox::{
    Compiler, Error,
    file::{File, FileResolver, GoogleFileResolver, IncludeFileResolver},
};

use crate::{
    names, set,
    source::{self, failure},
};

/// Reads `.proto` files with everything that they import, and descriptor sets of `protoc`.
pub(crate) fn load(files: &[impl AsRef<Path>], includes: &[impl AsRef<Path>]) -> io::Result<FileDescriptorSet> {
    let mut all = FileDescriptorSet::default();
    let folders: Vec<PathBuf> = includes.iter().map(|folder| folder.as_ref().to_owned()).collect();
    let mut compiler = Compiler::with_file_resolver(Folders { folders: folders.clone(), read: RefCell::default() });
    compiler.include_source_info(true).include_imports(true);
    for file in files.iter().map(AsRef::as_ref) {
        if let Some(set) = set::read(file)? {
            all.file.extend(set.file);
            continue;
        }
        check_place(file, &folders)?;
        compiler.open_file(file).map_err(|error| {
            // Only the long form contains the line.
            io::Error::new(io::ErrorKind::InvalidInput, format!("{error:?}"))
        })?;
    }
    for file in compiler.file_descriptor_set().file {
        if all.file.iter().all(|known| known.name != file.name) {
            all.file.push(file);
        }
    }
    Ok(all)
}

/// Checks that a file exists, and that its name does not lead to another one.
fn check_place(file: &Path, folders: &[PathBuf]) -> io::Result<()> {
    let bad = |text| Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    if !file.exists() && find(folders, file).is_none() {
        return bad(format!("there is no file {}", file.display()));
    }
    let found = name_in(folders, file).and_then(|name| find(folders, Path::new(&name)));
    match found {
        Some(found) if file.exists() && fs::canonicalize(&found)? != fs::canonicalize(file)? => {
            bad(format!("{} is hidden by {}, which is found first", file.display(), found.display()))
        }
        _ => Ok(()),
    }
}

/// The name by which other files import the file at `path`.
fn name_in(folders: &[PathBuf], path: &Path) -> Option<String> {
    folders.iter().find_map(|folder| IncludeFileResolver::new(folder.clone()).resolve_path(path))
}

fn find(folders: &[PathBuf], name: &Path) -> Option<PathBuf> {
    folders.iter().map(|folder| folder.join(name)).find(|path| path.is_file())
}

/// The folders in which imports are found. Names in the files that it opens are complete: protox would compare them with the names
/// of all files that it has read, not only of those that are imported.
struct Folders {
    folders: Vec<PathBuf>,
    read: RefCell<HashMap<String, Rc<FileDescriptorProto>>>,
}

impl FileResolver for Folders {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        name_in(&self.folders, path)
    }

    fn open_file(&self, name: &str) -> Result<File, Error> {
        let mut file = (*self.read(name)?).clone();
        let mut visible = vec![self.read(name)?];
        for (at, import) in file.dependency.iter().enumerate() {
            let imported = self.read(import).map_err(|error| match error.is_file_not_found() {
                true => failure(format!("{}: import '{import}' not found", place(&file, &[3, at as i32]))),
                false => error,
            })?;
            self.add_with_public_imports(imported, &mut visible)?;
        }
        names::complete(&mut file, &visible);
        Ok(File::from_file_descriptor_proto(file))
    }
}

impl Folders {
    /// Reads a file, once.
    fn read(&self, name: &str) -> Result<Rc<FileDescriptorProto>, Error> {
        if let Some(file) = self.read.borrow().get(name) {
            return Ok(Rc::clone(file));
        }
        let file = match find(&self.folders, Path::new(name)) {
            Some(path) => {
                let bytes =
                    fs::read(&path).map_err(|error| failure(format!("cannot read {}: {error}", path.display())))?;
                source::parse(name, &bytes)?
            }
            None => GoogleFileResolver::new().open_file(name)?.into(),
        };
        let file = Rc::new(file);
        self.read.borrow_mut().insert(name.to_owned(), Rc::clone(&file));
        Ok(file)
    }

    fn add_with_public_imports(
        &self,
        file: Rc<FileDescriptorProto>,
        visible: &mut Vec<Rc<FileDescriptorProto>>,
    ) -> Result<(), Error> {
        if visible.iter().any(|known| known.name == file.name) {
            return Ok(());
        }
        visible.push(Rc::clone(&file));
        for import in file.public_dependency.iter().filter_map(|at| file.dependency.get(*at as usize)) {
            self.add_with_public_imports(self.read(import)?, visible)?;
        }
        Ok(())
    }
}

/// `file.proto:3:1`, as protox names the place of an error.
fn place(file: &FileDescriptorProto, path: &[i32]) -> String {
    let places = file.source_code_info.iter().flat_map(|info| &info.location);
    match places.into_iter().find(|place| place.path == path).map(|place| &place.span[..]) {
        Some([line, column, ..]) => format!("{}:{}:{}", file.name(), line + 1, column + 1),
        _ => file.name().to_owned(),
    }
}
