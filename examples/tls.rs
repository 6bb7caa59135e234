//! Uses mutual TLS: the handler learns the client's name from its certificate, and a client without one is refused.
//!
//! Your own program needs the feature `tls` of `ucrpc`. It would read its certificates with `Tls::from_files` and
//! `Tls::trust`, whereas this example creates them in memory.

use std::error::Error;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use ucrpc::{CallContext, Certificate, Channel, Server, Status, Tls};

#[allow(unreachable_pub, reason = "generated code is public")]
mod hello {
    ucrpc::include_proto!("hello");
}
use hello::{
    HelloReply, HelloRequest,
    greeter_client::GreeterClient,
    greeter_server::{Greeter, GreeterServer},
};

struct Hello;

impl Greeter for Hello {
    async fn greet(&self, cx: &mut CallContext, _request: HelloRequest) -> Result<HelloReply, Status> {
        let name = cx.peer().certificate().and_then(Certificate::name);
        let name = name.ok_or_else(|| Status::unauthenticated("the certificate has no name"))?;
        Ok(HelloReply { greeting: format!("Hello, {name}!") })
    }
}

/// A certificate authority.
type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Result<Authority, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "example authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Authority::self_signed(params, KeyPair::generate()?)
}

/// Returns settings that present a new certificate for `name`, and that accept the certificates of `authority`.
fn tls_for(name: &str, authority: &Authority) -> Result<Tls, Box<dyn Error>> {
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new([name.to_owned()])?.signed_by(&key, authority)?;
    Ok(Tls::from_pem(certificate.pem(), key.serialize_pem())?.trust_pem(authority.pem())?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let authority = authority()?;
    let server = Server::builder().concurrent(true).tls(tls_for("greeter.example", &authority)?);
    let server = server.service(GreeterServer::new(Hello)).listen("auto://127.0.0.1:0").start()?;

    let greet = async |tls: Tls| {
        // Without `expect`, the server's certificate must name the host in the address.
        let channel = Channel::builder(server.address()).tls(tls.expect("greeter.example")).connect().await?;
        GreeterClient::new(channel).greet(HelloRequest::default()).await
    };
    println!("{}", greet(tls_for("ada.example", &authority)?).await?.greeting);

    let refusal = greet(Tls::anonymous().trust_pem(authority.pem())?).await.expect_err("it has no certificate");
    println!("without a certificate: {}", refusal.code());
    Ok(())
}
