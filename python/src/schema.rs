//! Compiles `.proto` files for the generator, with the loader of `ucrpc-build`, so that nobody needs `protoc`.

use std::path::PathBuf;

use pyo3::prelude::*;

use crate::{errors::invalid, stream::Message};

/// A serialized `FileDescriptorSet` with these files, their imports and their comments. Imports come first.
#[pyfunction]
pub(crate) fn compile_protos(files: Vec<PathBuf>, includes: Vec<PathBuf>) -> PyResult<Message> {
    Ok(Message(ucrpc_build::__private::read_with_options(&files, &includes).map_err(invalid)?.into()))
}

/// The name by which other files import `file`.
#[pyfunction]
pub(crate) fn import_name(file: PathBuf, includes: Vec<PathBuf>) -> PyResult<String> {
    Ok(ucrpc_build::__private::import_name(&file, &includes).map_err(invalid)?.display().to_string())
}
