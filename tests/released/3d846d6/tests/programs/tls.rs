//! TLS with client certificates, and clients that a server identifies.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use ucrpc::{Certificate, Code, Tls};
use ucrpc_http::{GrpcChannel, Http};

use super::*;

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// A certificate for this host and for a SPIFFE id, and its key.
    fn issue(&self, id: &str) -> (String, String) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.subject_alt_names.push(SanType::URI(id.try_into().unwrap()));
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    fn tls(&self, id: &str) -> Tls {
        let (certificate, key) = self.issue(id);
        Tls::from_pem(certificate, key).unwrap().trust_pem(self.0.pem()).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_know_each_other_by_their_certificates() -> Outcome {
    let authority = Authority::new();
    let builder = shard("a").tls(authority.tls("spiffe://prod/index")).protocol(Http::new().grpc(true));
    let server = builder
        .identify(|token, peer| async move {
            match peer.certificate().and_then(Certificate::spiffe_id) {
                Some("spiffe://prod/backup") => Ok("backup".to_owned()),
                _ if token == "sesame" => Ok("guest".to_owned()),
                _ => Err(Code::ERPCAUTH.into()),
            }
        })
        .start()?;
    let backup = authority.tls("spiffe://prod/backup").expect("spiffe://prod/index");
    for scheme in ["tcp", "auto"] {
        let channel = Channel::builder(format!("{scheme}://{}", at(&server))).tls(backup.clone()).connect().await?;
        channel.connected().await?;
        let found = IndexClient::new(channel).search(query(&"w".repeat(300_000))).timeout(LONG).await?;
        assert_eq!((found.caller.as_str(), found.hits[0].score), ("backup over brpc", 300_000));
    }
    let grpc = GrpcChannel::builder(at(&server)).tls(backup).timeout(LONG).connect().await?;
    assert_eq!(IndexClient::new(grpc).search(query("word")).await?.caller, "backup over grpc");

    let lazy = |tls| Channel::builder(server.address()).tls(tls).timeout(LONG).connect_lazy();
    let channel = lazy(authority.tls("spiffe://prod/other"))?;
    let client = IndexClient::new(channel.clone());
    assert_eq!(client.search(query("word")).await.unwrap_err().code(), Code::ERPCAUTH);
    channel.set_credentials("sesame");
    assert_eq!(client.search(query("word")).await?.caller, "guest over brpc");

    for refused in
        [Authority::new().tls("spiffe://prod/backup"), authority.tls("spiffe://prod/backup").expect("x.prod")]
    {
        let status = IndexClient::new(lazy(refused)?).search(query("word")).await.unwrap_err();
        assert_eq!(status.code(), Code::ECONNREFUSED, "{status}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_moves_to_tls_and_renews_its_certificate() -> Outcome {
    let (authority, folder) = (Authority::new(), tempfile::tempdir()?);
    let [ca, certificate, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| folder.path().join(name));
    std::fs::write(&ca, authority.0.pem())?;
    let install = |id| {
        let issued = authority.issue(id);
        std::fs::write(&certificate, issued.0).and_then(|()| std::fs::write(&key, issued.1))
    };
    install("spiffe://prod/first")?;
    let tls = Tls::from_files(&certificate, &key)?.also_plain(true);
    let server = shard("a").tls(tls.clone()).start()?;
    let address = format!("tcp://{}", at(&server));
    IndexClient::new(Channel::connect(&address).await?).search(query("plain")).timeout(LONG).await?;

    for id in ["spiffe://prod/first", "spiffe://prod/second"] {
        install(id)?;
        tls.reload()?;
        let channel = Channel::builder(&address).tls(Tls::anonymous().trust(&ca)?).timeout(LONG).connect().await?;
        IndexClient::new(channel.clone()).search(query("word")).await?;
        let session = channel.connection_infos()[0].tls.clone().unwrap();
        assert_eq!(session.certificate.as_ref().and_then(Certificate::spiffe_id), Some(id));
    }
    assert_eq!((tls.stats().accepted, tls.stats().failed), (2, 0));

    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.0.der().clone())?;
    let config = rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let channel = Channel::builder(&address).tls(Tls::from_rustls(None, Some(config))).connect().await?;
    assert_eq!(names(&*IndexClient::new(channel).search(query("word")).timeout(LONG).await?), "a");
    Ok(())
}
