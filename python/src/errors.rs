//! Statuses, metadata and times, between their forms in Rust and in Python.

use std::time::Duration;

use pyo3::{
    exceptions::{PyOSError, PyValueError},
    prelude::*,
    pybacked::PyBackedBytes,
    types::PyBytes,
};
use ucrpc::{
    Bytes, Code, Metadata, Status,
    transport::{Error, ErrorKind},
};

/// The wire has 31 bits for the milliseconds of a timeout.
const LONGEST_TIME: Duration = Duration::from_millis(i32::MAX as u64);

/// Metadata that Python sends.
pub(crate) type Entries = Vec<(PyBackedBytes, PyBackedBytes)>;

/// Metadata that Python receives.
pub(crate) type ReceivedEntries<'py> = Vec<(Bound<'py, PyBytes>, Bound<'py, PyBytes>)>;

/// The code, the text and the metadata of an error that Python sends.
pub(crate) type Failure = (i32, String, Entries);

pub(crate) fn to_metadata(entries: &Entries) -> PyResult<Metadata> {
    let mut metadata = Metadata::new();
    for (key, value) in entries {
        metadata.append(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)).map_err(invalid)?;
    }
    Ok(metadata)
}

pub(crate) fn to_entries<'py>(py: Python<'py>, metadata: &Metadata) -> ReceivedEntries<'py> {
    metadata.iter().map(|(key, value)| (PyBytes::new(py, key), PyBytes::new(py, value))).collect()
}

pub(crate) fn to_status((code, text, entries): Failure) -> Status {
    entries.iter().fold(Status::new(Code::from_wire(code), text), |status, (key, value)| {
        status.with_metadata(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
    })
}

/// The metadata of an error after it has got these details, each with the name of its type.
#[pyfunction]
pub(crate) fn add_details(py: Python<'_>, error: Failure, details: Vec<(String, Vec<u8>)>) -> ReceivedEntries<'_> {
    let add = |status: Status, (name, value): (String, _)| status.with_encoded_detail(&name, value);
    to_entries(py, details.into_iter().fold(to_status(error), add).metadata())
}

/// The details in the metadata of an error, each with the URL of its type.
#[pyfunction]
pub(crate) fn read_details(entries: Entries) -> Vec<(String, Vec<u8>)> {
    let status = to_status((Code::EINTERNAL.to_wire(), String::new(), entries));
    status.details().into_iter().map(|detail| (detail.type_url, detail.value)).collect()
}

/// The `RpcError` for a call that has failed.
pub(crate) fn to_exception(py: Python<'_>, status: &Status) -> PyErr {
    let text = if status.message().is_empty() { status.code().description() } else { status.message() };
    let entries = to_entries(py, status.metadata());
    let parts = (status.kind() as u8, status.code().to_wire(), text, entries, status.did_not_run(), status.server());
    let errors = py.import("ucrpc._core._errors");
    match errors.and_then(|errors| crate::callback::call(&errors.getattr("from_status")?, parts)) {
        Ok(exception) => PyErr::from_value(exception),
        Err(error) => error,
    }
}

/// The exception for a channel, a server or a buffer that cannot be made.
pub(crate) fn setup_failed(error: Error) -> PyErr {
    match error.os_error() {
        Some(number) => PyOSError::new_err((number, error.to_string())),
        None if error.kind() == ErrorKind::Invalid => invalid(error),
        None => PyOSError::new_err(error.to_string()),
    }
}

pub(crate) fn invalid(mistake: impl ToString) -> PyErr {
    PyValueError::new_err(mistake.to_string())
}

/// Negative times count as zero, because a deadline that has passed is no mistake of the program.
pub(crate) fn to_duration(seconds: f64) -> PyResult<Duration> {
    if seconds.is_nan() {
        return Err(invalid("a time must be a number of seconds, not NaN"));
    }
    Ok(Duration::from_secs_f64(seconds.clamp(0.0, LONGEST_TIME.as_secs_f64())))
}
