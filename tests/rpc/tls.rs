//! Calls over TLS: who is let in, what both sides are told, renewal, and bursts of handshakes.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use testkit::{
    certs::{Authority, Issued},
    echo::{EchoClient, EchoRequest},
    wait::eventually,
};
use ucrpc::raw::client::RawCaller;
use ucrpc::transport::{ConnectionConfig, ListenConfig};
use ucrpc::{Bytes, Channel, Code, Server, ServerBuilder, Status, Tls};

use crate::bed::{Bed, Case, cases};
use crate::identity;
use crate::server::Log;

/// For the backends that begin on a TCP port.
pub const ON_PORTS: &[Case] = cases![
    tls_tells_the_authenticator_who_calls,
    tls_refuses_with_the_reason_on_both_sides,
    tls_is_renewed_under_load,
    tls_ends_a_connection_whose_authority_was_removed,
    tls_handshakes_do_not_hold_up_calls,
    tls_handshakes_that_stall_are_ended,
];

fn showing(own: &Issued, trusted: &Authority) -> Tls {
    Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(trusted.pem()).unwrap().trust_rdma(true)
}

/// A server that answers with the name in the client's certificate.
fn server(tls: &Tls) -> ServerBuilder {
    identity::server().tls(tls.clone()).identify(|_, peer| async move {
        match peer.certificate().and_then(|certificate| certificate.name()).unwrap_or("nobody") {
            "eve" => Err(Status::permission_denied("not eve")),
            name => Ok(Bytes::from(name.to_owned())),
        }
    })
}

fn channel(bed: &Bed, server: &Server, tls: &Tls) -> Channel {
    bed.channel(server).tls(tls.clone()).connect_lazy().unwrap()
}

fn who(channel: &Channel) -> Result<Bytes, Status> {
    Ok(EchoClient::new(channel.clone()).echo(EchoRequest::default()).blocking()?.into_message().payload)
}

fn socket(server: &Server) -> TcpStream {
    TcpStream::connect(("127.0.0.1", server.address().host_port().unwrap().port)).unwrap()
}

fn tls_tells_the_authenticator_who_calls(bed: &Bed) {
    let ca = Authority::new("ca");
    let [store, ada, eve] =
        ["spiffe://prod/store", "spiffe://prod/ada", "eve"].map(|name| showing(&ca.issue(&[name]), &ca));
    // A later configuration of the transport does not switch TLS off.
    let server = bed.serve(server(&store).transport(ListenConfig::default()));
    let ada = bed.channel(&server).tls(ada.expect("spiffe://prod/store")).transport(ConnectionConfig::default());
    let ada = ada.connect_lazy().unwrap();
    assert_eq!(who(&ada).unwrap(), "spiffe://prod/ada");
    ada.block_on(ada.connected()).unwrap();
    assert_eq!((who(&ada).unwrap(), ada.transports()), ("spiffe://prod/ada".into(), vec![bed.backend.transport]));
    assert_eq!(who(&channel(bed, &server, &eve)).unwrap_err().code(), Code::ERPCAUTH);
}

fn tls_refuses_with_the_reason_on_both_sides(bed: &Bed) {
    let (log, ca, other) = (Log::start(), Authority::new("ca"), Authority::new("other"));
    let (good, expired) = (showing(&ca.issue(&[]), &ca), showing(&ca.issue_until(&[], 2001), &ca));
    let foreign = showing(&other.issue(&[]), &ca);
    let (anonymous, misled) = (Tls::anonymous().trust_pem(ca.pem()).unwrap(), good.clone().expect("bank"));
    for (ours, theirs, told, logged) in [
        (Some(&foreign), Some(&good), "server does not trust the authority", "client's certificate is not from an"),
        (Some(&expired), Some(&good), "this side's certificate has expired", "client's certificate has expired"),
        (Some(&anonymous), Some(&good), "server demands a certificate", "client has shown no certificate"),
        (Some(&good), Some(&foreign), "server's certificate is not from an", "client does not trust the authority"),
        (Some(&good), Some(&expired), "server's certificate has expired", "client says that this side's certificate"),
        (Some(&misled), Some(&good), "is not for \"bank\"", "client refuses this side's certificate"),
        (None, Some(&good), "server requires TLS", "client came without TLS"),
        (Some(&good), None, "may have no TLS", "client speaks TLS"),
    ] {
        let server = bed.serve(theirs.map_or_else(identity::server, server));
        let channel = bed.channel(&server).transport(ConnectionConfig::default().tls(ours.cloned()));
        let status = who(&channel.connect_lazy().unwrap()).unwrap_err();
        assert!(status.message().contains(told), "{told}: {status}");
        eventually(logged, || !log.lines(logged).is_empty());
        assert_eq!(server.stats().connections, 0);
    }
}

fn tls_is_renewed_under_load(bed: &Bed) {
    let (log, folder) = (Log::start(), tempfile::tempdir().unwrap());
    let (folder, old, new) = (folder.path(), Authority::new("old"), Authority::new("new"));
    let [certificate, key] = old.issue(&["first"]).write(folder, "tls");
    let tls = Tls::from_files(&certificate, &key).unwrap().trust(old.write(folder)).unwrap();
    let server = bed.serve(server(&tls));
    let [ada, bob] = [(&old, "ada"), (&new, "bob")]
        .map(|(ca, name)| showing(&ca.issue(&[name]), &old).trust_pem(new.pem()).unwrap());
    let shown = || {
        let channel = channel(bed, &server, &ada);
        assert_eq!(who(&channel).unwrap(), "ada");
        channel.connection_infos()[0].tls.as_ref().unwrap().certificate.as_ref().unwrap().dns_names[0].clone()
    };
    let renew = || {
        let second = new.issue_until(&["second"], 2200);
        std::fs::write(&certificate, &second.certificate).unwrap();
        eventually("half a renewal is noticed", || {
            assert_eq!(shown(), "first");
            !log.lines("does not belong").is_empty()
        });
        std::fs::write(&key, &second.key).unwrap();
        eventually("the new certificate is shown", || shown() == "second");
        assert_eq!((log.lines("does not belong").len(), tls.stats().expires > ada.stats().expires), (1, true));
        who(&channel(bed, &server, &bob)).unwrap_err();
        new.write(folder);
        tls.reload().unwrap();
        assert_eq!(who(&channel(bed, &server, &bob)).unwrap(), "bob");
        who(&channel(bed, &server, &ada)).unwrap_err();
    };
    let busy = channel(bed, &server, &ada);
    busy.block_on(busy.connected()).unwrap();
    std::thread::scope(|scope| {
        let renewing = scope.spawn(renew);
        while !renewing.is_finished() {
            assert_eq!(identity::who(&busy, 16), vec![Ok("ada".into()); 16]);
        }
    });
    assert_eq!((who(&busy).unwrap(), busy.stats().retries), ("ada".into(), 0));
    bed.lost_none(&busy);
}

/// A key that takes as long as the test holds its lock.
#[derive(Debug)]
struct Slow {
    key: Mutex<Arc<CertifiedKey>>,
    asked: AtomicU64,
}

impl ResolvesServerCert for Slow {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.asked.fetch_add(1, SeqCst);
        Some(self.key.lock().unwrap().clone())
    }
}

/// `cargo bench --bench tls` measures the delay.
#[allow(deprecated, reason = "these builders choose ring")]
fn tls_handshakes_do_not_hold_up_calls(bed: &Bed) {
    let (ca, config) = (Authority::new("ca"), rustls::ServerConfig::builder().with_no_client_auth());
    let own = ca.issue(&[]);
    let chain = vec![CertificateDer::from_pem_slice(own.certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap();
    let key = Arc::new(CertifiedKey::from_der(chain, key, config.crypto_provider()).unwrap());
    let slow = Arc::new(Slow { key: Mutex::new(key), asked: 0.into() });
    let patient =
        ListenConfig::default().connection(ConnectionConfig::default().connect_timeout(Duration::from_secs(100)));
    let tls = Tls::from_rustls(Some(config.with_cert_resolver(slow.clone())), None);
    let server = bed.serve(server(&tls).transport(patient));
    let channel = channel(bed, &server, &showing(&own, &ca));
    channel.block_on(channel.connected()).unwrap();
    who(&channel).unwrap();

    let client = rustls::ClientConfig::builder().with_root_certificates(rustls::RootCertStore::empty());
    let client = rustls::ClientConnection::new(client.with_no_client_auth().into(), "localhost".try_into().unwrap());
    let mut hello = Vec::new();
    client.unwrap().write_tls(&mut hello).unwrap();
    let (held, before) = (slow.key.lock().unwrap(), slow.asked.load(SeqCst));
    let burst: Vec<_> = (0..200).map(|_| socket(&server)).collect();
    burst.iter().for_each(|mut socket| socket.write_all(&hello).unwrap());
    eventually("all have begun", || bed.server.stats().handshakes == 200 && slow.asked.load(SeqCst) > before);
    assert_eq!(identity::who(&channel, 100), vec![Ok("nobody".into()); 100]);
    drop(held);
    burst.iter().for_each(|socket| assert_eq!(socket.peek(&mut [0]).unwrap(), 1));
    drop(burst);
    eventually("all are counted", || tls.stats().failed == 200);
}

fn tls_handshakes_that_stall_are_ended(bed: &Bed) {
    let (log, ca) = (Log::start(), Authority::new("ca"));
    let tls = showing(&ca.issue(&[]), &ca);
    let hasty = ConnectionConfig::default().connect_timeout(Duration::from_millis(500));
    let server = bed.serve(server(&tls).transport(ListenConfig::default().connection(hasty.clone())));
    // Half a record, a record that is too long, and one with nonsense.
    for bytes in [&[0x16, 3, 1, 1, 0, 1][..], &[0x16, 3, 1, 0xff, 0xff, 0], &[0x16, 3, 1, 0, 4, 9, 0, 0, 0]] {
        let mut socket = socket(&server);
        socket.write_all(bytes).unwrap();
        std::io::copy(&mut socket, &mut std::io::sink()).unwrap();
    }
    eventually("all are counted", || tls.stats().failed == 3 && !log.lines("in the TLS handshake").is_empty());
    let (address, _listener) = bed.silent();
    let status = who(&bed.channel_to(&address).tls(tls).transport(hasty).connect_lazy().unwrap()).unwrap_err();
    assert!(status.message().contains("in the TLS handshake"), "{status}");
}

fn tls_ends_a_connection_whose_authority_was_removed(bed: &Bed) {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new("ours");
    let theirs = Authority::new("theirs");
    let own = ours.issue(&["127.0.0.1"]);
    let tls = Tls::from_pem(&own.certificate, &own.key).unwrap().trust(theirs.write(folder.path())).unwrap();
    let server = bed.serve(server(&tls.trust_rdma(true)).reauthenticate(Duration::from_millis(20)));
    let channel = channel(bed, &server, &showing(&theirs.issue(&["ada"]), &ours));
    assert_eq!(who(&channel).unwrap(), "ada");

    ours.write(folder.path());
    eventually("the client is refused", || who(&channel).is_err());
}
