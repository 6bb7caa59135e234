//! The class `ucrpc.Tls`.

use std::path::PathBuf;

use pyo3::prelude::*;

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
pub(crate) struct Tls(pub(crate) ucrpc::Tls);

#[pymethods]
impl Tls {
    #[new]
    #[pyo3(signature = (certificate = None, key = None, *, trust = None, expect = None, also_plain = false, trust_rdma = false))]
    fn new(
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
        trust: Option<PathBuf>,
        expect: Option<String>,
        also_plain: bool,
        trust_rdma: bool,
    ) -> PyResult<Self> {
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
        Ok(Self(tls.also_plain(also_plain).trust_rdma(trust_rdma)))
    }
}
