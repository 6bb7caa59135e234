//! The class `ucrpc.Tls`.

use std::path::{self, PathBuf};

use pyo3::{
    prelude::*,
    types::{PyDict, PyTuple},
};

use crate::errors::{invalid, setup_failed};

/// A certificate with its key, and the authorities whose certificates this side accepts.
///
/// All three are paths of PEM files. When the files change, new connections use them. A client
/// needs only `trust`. A server with `trust` demands certificates from its clients.
///
/// `expect` is the name that the server's certificate must have, instead of the host in the
/// address. With `also_plain`, a server also serves clients without TLS. If both sides set
/// `trust_rdma`, connections may move to RDMA, where data is not encrypted.
#[pyclass(frozen, module = "ucrpc")]
pub(crate) struct Tls {
    pub(crate) inner: ucrpc::Tls,
    arguments: Py<PyDict>,
}

#[pymethods]
impl Tls {
    #[new]
    #[pyo3(signature = (certificate = None, key = None, *, trust = None, expect = None, also_plain = false, trust_rdma = false))]
    fn new(
        py: Python<'_>,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
        trust: Option<PathBuf>,
        expect: Option<String>,
        also_plain: bool,
        trust_rdma: bool,
    ) -> PyResult<Self> {
        let arguments = PyDict::new(py);
        for (name, file) in [("certificate", &certificate), ("key", &key), ("trust", &trust)] {
            let absolute = file.as_ref().map(|file| path::absolute(file).unwrap_or_else(|_| file.clone()));
            arguments.set_item(name, absolute.map(PathBuf::into_os_string))?;
        }
        arguments.set_item("expect", &expect)?;
        arguments.set_item("also_plain", also_plain)?;
        arguments.set_item("trust_rdma", trust_rdma)?;

        let mut tls = match (certificate, key) {
            (Some(certificate), Some(key)) => ucrpc::Tls::from_files(certificate, key).map_err(setup_failed)?,
            (None, None) => ucrpc::Tls::anonymous(),
            _ => return Err(invalid("a certificate and its key belong together: give both or neither")),
        };
        if let Some(authorities) = trust {
            tls = tls.trust(authorities).map_err(setup_failed)?;
        }
        if let Some(name) = expect {
            tls = tls.expect(name);
        }
        Ok(Self { inner: tls.also_plain(also_plain).trust_rdma(trust_rdma), arguments: arguments.unbind() })
    }

    /// A pickle has the paths, and never the key itself.
    fn __getnewargs_ex__<'py>(&self, py: Python<'py>) -> PyResult<(Bound<'py, PyTuple>, Bound<'py, PyDict>)> {
        Ok((PyTuple::empty(py), self.arguments.bind(py).copy()?))
    }
}
