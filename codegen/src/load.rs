//! Reads `.proto` files and what they import, as `protoc` does. protox compiles them. The Rust generator, the Python generator and the
//! command line tool all read schemas here.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    rc::Rc,
};

use prost::Message;
use prost_types::FileDescriptorProto;
use protox::{
    Compiler, Error,
    file::{self, FileResolver, GoogleFileResolver},
};

use crate::{
    file::File,
    locate::{find, import_name},
    names, set, similar,
    source::{self, CustomOptions, failure},
    walk::{invalid, number, place},
};

/// Files with all that they import. Imports come first.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(crate) files: Vec<File>,
    /// What was read from the disk.
    pub(crate) paths: BTreeSet<PathBuf>,
}

impl Schema {
    fn add(&mut self, file: File) {
        if self.files.iter().all(|known| known.proto.name != file.proto.name) {
            self.files.push(file);
        }
    }
}

/// Reads `.proto` files with everything that they import, and descriptor sets of `protoc`.
pub(crate) fn load(
    files: &[impl AsRef<Path>],
    includes: &[impl AsRef<Path>],
    options: CustomOptions,
) -> io::Result<Schema> {
    let mut schema = Schema::default();
    let folders = includes.iter().map(|folder| folder.as_ref().to_owned()).collect();
    let sources = Rc::new(Sources { folders, options, read: RefCell::default() });
    let mut compiler = Compiler::with_file_resolver(Resolver(Rc::clone(&sources)));
    for file in files.iter().map(AsRef::as_ref) {
        match set::read(file)? {
            Some(set) => {
                schema.paths.insert(file.to_owned());
                set.into_iter().for_each(|file| schema.add(file));
            }
            // Only the long form of the error contains the line.
            None => {
                let name = import_name(&sources.folders, file)?;
                compiler.open_file(name).map_err(|error| invalid(format!("{error:?}")))?;
            }
        }
    }
    for compiled in compiler.descriptor_pool().files() {
        let parsed = &sources.read.borrow()[compiled.name()];
        schema.paths.extend(find(&sources.folders, Path::new(compiled.name())));
        let mut proto = compiled.file_descriptor_proto().clone();
        similar::restore(&mut proto, parsed);
        let declared = match options {
            CustomOptions::Dropped => proto.encode_to_vec(),
            // Only protox's own bytes have the options. A field that is appended replaces the earlier one.
            CustomOptions::Kept => {
                let syntax = FileDescriptorProto { syntax: proto.syntax.clone(), ..FileDescriptorProto::default() };
                [compiled.encode_to_vec(), syntax.encode_to_vec()].concat()
            }
        };
        schema.add(File::new(proto, declared));
    }
    Ok(schema)
}

/// The folders in which imports are found, and the files that have been parsed.
struct Sources {
    folders: Vec<PathBuf>,
    options: CustomOptions,
    read: RefCell<BTreeMap<String, Rc<FileDescriptorProto>>>,
}

/// Opens files for protox. The names in them are complete: protox would compare them with the names of all files that it has read, not
/// only of those that are imported.
struct Resolver(Rc<Sources>);

impl FileResolver for Resolver {
    fn open_file(&self, name: &str) -> Result<file::File, Error> {
        let sources = &self.0;
        let mut file = (*sources.read(name)?).clone();
        let mut visible = vec![sources.read(name)?];
        for (at, import) in file.dependency.iter().enumerate() {
            let place = || place(&file, &[number::FILE_IMPORT, at as i32]);
            let imported = sources.read(import).map_err(|error| match error.is_file_not_found() {
                true => failure(format!("{}: import '{import}' not found", place())),
                false => error,
            })?;
            sources.add_with_public_imports(imported, &mut visible)?;
        }
        names::complete(&mut file, &visible);
        similar::check(&file).map_err(failure)?;
        similar::disguise(&mut file);
        Ok(file.into())
    }
}

impl Sources {
    /// Reads a file, once.
    fn read(&self, name: &str) -> Result<Rc<FileDescriptorProto>, Error> {
        if let Some(file) = self.read.borrow().get(name) {
            return Ok(Rc::clone(file));
        }
        let file = match find(&self.folders, Path::new(name)) {
            Some(path) => {
                let bytes =
                    fs::read(&path).map_err(|error| failure(format!("cannot read {}: {error}", path.display())))?;
                source::parse(name, &bytes, self.options)?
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
