//! The options of a call that are plain values. They are read from the keyword arguments, so each costs only its own work.

use std::time::Duration;

use pyo3::{
    exceptions::PyTypeError,
    prelude::*,
    pybacked::{PyBackedBytes, PyBackedStr},
    types::{PyBytes, PyDict, PyString},
};
use ucrpc::{Bytes, Call, Channel, ChecksumType, CompressType, Metadata};

use crate::{
    callback,
    errors::{ReceivedEntries, invalid, to_duration},
};

/// As in gRPC, the values of keys with this ending may be bytes.
const BINARY: &[u8] = b"-bin";

/// Those of `CallOptions` in `_payload/_options.py` that involve no array and no file.
#[derive(Default)]
pub(crate) struct PlainOptions {
    pub(crate) timeout: Option<Duration>,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) metadata: Metadata,
    key: Option<Bytes>,
    server: Option<PyBackedStr>,
    request_id: Option<PyBackedStr>,
    repeatable: Option<bool>,
    compression: Option<CompressType>,
    /// Set if there is a checksum, and true if that also covers the attachment.
    checksum: Option<bool>,
    /// What the channel's function for credentials has returned for this call.
    token: Option<Bytes>,
}

impl PlainOptions {
    /// Reads all except the one that is `skipped`. Python has refused unknown names, and handles the options that are left.
    pub(crate) fn read(given: &Bound<'_, PyDict>, skipped: Option<&str>) -> PyResult<Self> {
        let mut options = Self::default();
        for (name, value) in given {
            let name = name.cast::<PyString>()?.to_str()?;
            let wrong = |kind: &str| match value.get_type().name() {
                Ok(found) => PyTypeError::new_err(format!("{name} must be {kind}, not {found}")),
                Err(error) => error,
            };
            let seconds = || to_duration(value.extract().map_err(|_| wrong("a number of seconds"))?);
            let text = |kind| value.extract::<PyBackedStr>().map_err(|_| wrong(kind));
            match name {
                "checksum" => options.checksum = to_checksum(&value)?,
                _ if value.is_none() || skipped == Some(name) => {}
                "timeout" => options.timeout = Some(seconds()?),
                "idle_timeout" => options.idle_timeout = Some(seconds()?),
                "metadata" => options.metadata = to_metadata(&value)?,
                "key" => options.key = Some(to_key(&value)?.ok_or_else(|| wrong("str or bytes"))?),
                "server" => options.server = Some(text("str")?),
                "request_id" => options.request_id = Some(text("str")?),
                "repeatable" => options.repeatable = Some(value.extract().map_err(|_| wrong("bool"))?),
                "compression" => options.compression = Some(to_compression(&text(r#"a name such as "gzip""#)?)?),
                "_token" => options.token = to_key(&value)?,
                _ => {}
            }
        }
        Ok(options)
    }

    /// Sets all except `idle_timeout`, which only a stream has.
    pub(crate) fn apply<Req, Resp>(self, mut call: Call<Channel, Req, Resp>) -> Call<Channel, Req, Resp> {
        if let Some(timeout) = self.timeout {
            call = call.timeout(timeout);
        }
        if !self.metadata.is_empty() {
            call = call.all_metadata(self.metadata);
        }
        if let Some(key) = &self.key {
            call = call.key(key);
        }
        if let Some(server) = &self.server {
            call = call.server(&**server);
        }
        if let Some(id) = &self.request_id {
            call = call.request_id(&**id);
        }
        if let Some(repeatable) = self.repeatable {
            call = call.repeatable(repeatable);
        }
        if let Some(compression) = self.compression {
            call = call.compress(compression);
        }
        if let Some(covers_attachment) = self.checksum {
            call = call.checksum(ChecksumType::Crc32c, covers_attachment);
        }
        if let Some(token) = self.token {
            call = call.token(token);
        }
        call
    }
}

/// `None` if the value has another type.
fn to_key(value: &Bound<'_, PyAny>) -> PyResult<Option<Bytes>> {
    Ok(match value.cast::<PyString>() {
        Ok(text) => Some(Bytes::copy_from_slice(text.to_str()?.as_bytes())),
        Err(_) => value.extract::<PyBackedBytes>().ok().map(|bytes| Bytes::copy_from_slice(&bytes)),
    })
}

fn to_compression(name: &str) -> PyResult<CompressType> {
    match name {
        "gzip" => Ok(CompressType::Gzip),
        "lz4" => Ok(CompressType::Lz4),
        "snappy" => Ok(CompressType::Snappy),
        "zlib" => Ok(CompressType::Zlib),
        other => Err(invalid(format!(r#"compression is {other:?}: use "gzip", "lz4", "snappy" or "zlib""#))),
    }
}

fn to_checksum(value: &Bound<'_, PyAny>) -> PyResult<Option<bool>> {
    if value.eq(false)? {
        Ok(None)
    } else if value.eq(true)? {
        Ok(Some(true))
    } else if value.eq("message")? {
        Ok(Some(false))
    } else {
        Err(invalid(format!(r#"checksum is {}: use True, False or "message""#, value.repr()?)))
    }
}

fn to_metadata(given: &Bound<'_, PyAny>) -> PyResult<Metadata> {
    let mut metadata = Metadata::new();
    if given.is_truthy()? {
        for_each_entry(given, |key, value| metadata.append(key, value).map_err(invalid))?;
    }
    Ok(metadata)
}

/// The bytes of the keys and the values of a `Metadata` of `_core/_metadata.py`.
#[pyfunction]
pub(crate) fn encode_metadata<'py>(given: &Bound<'py, PyAny>) -> PyResult<ReceivedEntries<'py>> {
    let (py, mut entries) = (given.py(), Vec::new());
    for_each_entry(given, |key, value| {
        entries.push((PyBytes::new(py, &key), PyBytes::new(py, &value)));
        Ok(())
    })?;
    Ok(entries)
}

fn for_each_entry(given: &Bound<'_, PyAny>, mut add: impl FnMut(Bytes, Bytes) -> PyResult<()>) -> PyResult<()> {
    let metadata = match given.cast_exact::<PyDict>() {
        // Another thread may change the program's dictionary whenever Python code runs.
        Ok(metadata) => metadata.copy()?,
        Err(_) => {
            let to_dict = given.py().import("ucrpc._core._metadata")?.getattr("to_dict")?;
            callback::call(&to_dict, (given,))?.cast_into::<PyDict>()?
        }
    };
    for (key, value) in &metadata {
        match (to_bytes(&key)?, to_bytes(&value)?, value.cast::<PyBytes>()) {
            (Some(key), Some(text), _) => add(key, text)?,
            (Some(key), _, Ok(bytes)) if key.ends_with(BINARY) => add(key, Bytes::copy_from_slice(bytes.as_bytes()))?,
            _ => {
                let rule = r#"metadata maps str to str, or to bytes if the key ends in "-bin""#;
                return Err(PyTypeError::new_err(format!("{rule}, but has {}: {}", key.repr()?, value.repr()?)));
            }
        }
    }
    Ok(())
}

/// `None` unless the value is a string. Its lone surrogates stand for bytes that a peer has sent and that were not UTF-8.
fn to_bytes(value: &Bound<'_, PyAny>) -> PyResult<Option<Bytes>> {
    let Ok(text) = value.cast::<PyString>() else { return Ok(None) };
    if let Ok(text) = text.to_str() {
        return Ok(Some(Bytes::copy_from_slice(text.as_bytes())));
    }
    let encoded = callback::call(&text.getattr("encode")?, ("utf-8", "surrogateescape"))?;
    Ok(Some(Bytes::copy_from_slice(encoded.cast::<PyBytes>()?.as_bytes())))
}
