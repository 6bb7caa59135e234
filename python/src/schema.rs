//! Compiles `.proto` files for the generator, so that nobody needs `protoc`.

use std::path::PathBuf;

use pyo3::prelude::*;

use crate::{errors::invalid, stream::Message};

/// A serialized `FileDescriptorSet` with these files, their imports and their comments. Imports come first.
#[pyfunction]
pub(crate) fn compile_protos(files: Vec<PathBuf>, includes: Vec<PathBuf>) -> PyResult<Message> {
    // This form of the error names the file and the line.
    let failed = |error: protox::Error| invalid(format!("{error:?}"));
    let mut compiler = protox::Compiler::new(includes).map_err(failed)?;
    compiler.include_imports(true).include_source_info(true).open_files(files).map_err(failed)?;
    Ok(Message(compiler.encode_file_descriptor_set().into()))
}
