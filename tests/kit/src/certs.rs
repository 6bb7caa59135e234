//! Certificates for tests. They are made for each run, so no key is in the repository and nothing expires by surprise.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType, date_time_ymd};

/// The year at whose start certificates expire, and that moment in seconds since 1970.
pub const YEAR: i32 = 2100;
pub const EXPIRES: u64 = 4_102_444_800;

pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key, in PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    pub fn new(name: &str) -> Self {
        Self(CertifiedIssuer::self_signed(Self::params(name), KeyPair::generate().unwrap()).unwrap())
    }

    fn params(name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate for these DNS names and URIs, and for this host.
    pub fn issue(&self, names: &[&str]) -> Issued {
        self.issue_until(names, YEAR)
    }

    pub fn issue_until(&self, names: &[&str], year: i32) -> Issued {
        self.issue_with(names, |params| params.not_after = date_time_ymd(year, 1, 1))
    }

    /// An authority whose own certificate comes from this one.
    pub fn intermediate(&self, name: &str) -> Self {
        Self(CertifiedIssuer::signed_by(Self::params(name), KeyPair::generate().unwrap(), &self.0).unwrap())
    }

    pub fn issue_with(&self, names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Issued {
        let all = names.iter().chain(&["localhost", "127.0.0.1"]).map(ToString::to_string);
        let (uris, hosts): (Vec<_>, Vec<_>) = all.partition(|name| name.contains("://"));
        let mut params = CertificateParams::new(hosts).unwrap();
        params.subject_alt_names.extend(uris.into_iter().map(|uri| SanType::URI(uri.try_into().unwrap())));
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        Issued { certificate: params.signed_by(&key, &self.0).unwrap().pem(), key: key.serialize_pem() }
    }

    /// Writes `ca.crt`, and returns its path.
    pub fn write(&self, folder: &Path) -> String {
        write(folder, "ca.crt", &self.pem())
    }
}

impl Issued {
    /// Writes `NAME.crt` and `NAME.key`, and returns their paths.
    pub fn write(&self, folder: &Path, name: &str) -> [String; 2] {
        [write(folder, &format!("{name}.crt"), &self.certificate), write(folder, &format!("{name}.key"), &self.key)]
    }
}

fn write(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}
