//! What TLS promises on each transport. The backend `tls` runs the other themes over it.

use std::{
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener},
    },
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use testkit::{certs::Authority, frames::random_bytes};
use ucrpc_transport::{
    __private::proto::hello::{self, Decoded, Message},
    Address, Connection, ConnectionConfig, ErrorKind, Frame, ListenConfig, Listener, Tls, Transport,
};

use super::{Case, On};
use crate::{
    bed::{Bed, Carrier, mutual, patient},
    tools::{block_for, exchange, while_paused},
};

pub const CASES: &[Case] = &[
    Case::all("tls_names_both_sides", names).and_auto(),
    Case::on("only_the_same_tls_session_leaves_tcp", On::Upgrades, same_session).and_auto(),
    Case::on("tls_sends_what_a_full_socket_has_left_over", On::Streams, left_over),
    Case::on("tls_may_have_configurations_of_rustls", On::Streams, of_rustls),
];

fn with(tls: &Tls) -> ConnectionConfig {
    patient(&ConnectionConfig::default().tls(tls.clone()))
}

fn name(connection: &Connection) -> Option<&str> {
    connection.info()?.tls.as_ref()?.certificate.as_ref()?.name()
}

fn talk(client: &Connection, server: &mut Connection) {
    exchange(&client.sender(), server, Bytes::from("head"), random_bytes(1, 300_000));
}

fn names(bed: &Bed) {
    let authority = Authority::new("ca");
    let [ada, store] = ["ada", "store"].map(|name| mutual(&authority, name).trust_rdma(true));
    if bed.backend.name == "shm" {
        let listening = bed.server.listen(bed.backend.address(), ListenConfig::default().connection(with(&store)));
        let dialling = bed.client.connect(bed.backend.address(), with(&ada)).blocking();
        let errors = [listening.unwrap_err(), dialling.unwrap_err()];
        return assert!(errors.iter().all(|error| error.text().contains("cannot have TLS")), "{errors:?}");
    }
    for also_plain in [false, true] {
        let mut listener = bed.listen_as(&with(&store.clone().also_plain(also_plain)));
        let (client, mut server) = bed.pair_on(&mut listener, &with(&ada));
        assert_eq!((name(&client), name(&server)), (Some("store"), Some("ada")));
        talk(&client, &mut server);
        if also_plain {
            let (client, server) = bed.pair_on(&mut listener, &ConnectionConfig::default());
            assert_eq!((name(&client), name(&server)), (None, None));
        } else {
            let error = bed.connect(listener.local_address(), ConnectionConfig::default()).blocking().unwrap_err();
            assert!(error.kind() == ErrorKind::Refused && error.text().contains("requires TLS"), "{error}");
        }
    }
    let stats = store.stats();
    // A client dials again if UCX's first choice of an endpoint is taken.
    assert!(stats.accepted >= 2 && (stats.failed, stats.plain) == (0, 1), "{stats:?}");
}

/// The client has a good certificate and the cluster key, and runs as the same user. Only its session is another one.
fn same_session(bed: &Bed) {
    let authority = Authority::new("ca");
    let [ada, store] = ["ada", "store"].map(|name| mutual(&authority, name).trust_rdma(true));
    let listen =
        |tls: &Tls| bed.server.listen("auto://127.0.0.1:0", ListenConfig::default().connection(with(tls))).unwrap();
    let stays = |listener: &mut Listener, address: &Address, config, why: &str| {
        let client = bed.client.connect(address, config).blocking().unwrap();
        let mut server = listener.blocking_accept().unwrap();
        for end in [&client, &server] {
            assert_eq!(end.transport(), Some(&Transport::Tcp));
            assert!(end.fallback_reason().unwrap().to_string().contains(why), "{:?}", end.info());
        }
        talk(&client, &mut server);
        name(&server).unwrap().to_owned()
    };
    let mut listener = listen(&store);
    let direct = listener.local_address().clone();
    let (client, mut server) = bed.pair_on(&mut listener, &with(&ada));
    assert_eq!(name(&server), Some("ada"));
    talk(&client, &mut server);

    assert_eq!(stays(&mut listener, &proxy(&authority, &direct, true), with(&ada), "same TLS"), "proxy");
    let plain = patient(&ConnectionConfig::default());
    assert_eq!(stays(&mut listener, &proxy(&authority, &direct, false), plain, ""), "proxy");

    if bed.backend.carrier == Carrier::Ucx {
        stays(&mut listener, &direct, with(&ada.clone().trust_rdma(false)), "trust_rdma");
        let mut listener = listen(&store.trust_rdma(false));
        let address = listener.local_address().clone();
        stays(&mut listener, &address, with(&ada), "trust_rdma");
    } else {
        for answer in [Message::Proof([0; 32]), Message::Ping(0)] {
            let reason = answer_on_the_unix_socket(bed, &authority, &answer);
            std::assert_matches!(&reason, Message::Fallback(reason) if reason.text.contains("same TLS"));
        }
    }
}

/// Invites a client to a Unix socket whose owner does not know the session. Returns what the client then says over TLS.
fn answer_on_the_unix_socket(bed: &Bed, authority: &Authority, answer: &Message) -> Message {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = listener.local_addr().unwrap();
    let name = u128::from(std::process::id()) << 16 | u128::from(at.port());
    let unix = UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("ucrpc-{name:032x}")).unwrap()).unwrap();
    let _client = bed.client.connect(Address::Auto(at.into()), with(&mutual(authority, "ada")));
    let session = ServerConnection::new(Arc::new(configs(authority).0)).unwrap();
    let mut tcp = StreamOwned::new(session, listener.accept().unwrap().0);
    let hear = |from: &mut dyn Read| {
        let mut bytes = [0; 4096];
        let len = from.read(&mut bytes).unwrap();
        let Ok(Decoded::Message(message, _)) = hello::decode(&bytes[..len]) else { panic!("no message") };
        message
    };
    hear(&mut tcp);
    tcp.write_all(&hello::encode(&Message::ShmInvite(name.to_be_bytes()))).unwrap();
    let (mut socket, _) = unix.accept().unwrap();
    socket.write_all(&hello::encode(answer)).unwrap();
    hear(&mut tcp)
}

/// TLS takes a whole frame, the socket takes a part of it, and no other frame or ping follows that would push the rest.
fn left_over(bed: &Bed) {
    let mut config = with(&mutual(&Authority::new("ca"), "node")).keepalive(None);
    config.sockets = Some(Arc::new(|_| {
        let socket = rustix::net::socket(rustix::net::AddressFamily::INET, rustix::net::SocketType::STREAM, None)?;
        rustix::net::sockopt::set_socket_send_buffer_size(&socket, 64 << 10)?;
        Ok(socket)
    }));
    // One of these sizes is a little more than the kernel's buffers hold.
    for len in (1..=8).map(|n| n * 60_000) {
        let (client, mut server) = bed.pair(&config);
        while_paused(&bed.server, || client.try_send(Frame::new("head", vec![7; len]))).unwrap();
        let frame = block_for(Duration::from_secs(20), server.recv()).expect("the rest of the frame");
        assert_eq!(frame.unwrap().body.len(), len as u64);
    }
}

fn of_rustls(bed: &Bed) {
    let authority = Authority::new("ca");
    let (server, client) = configs(&authority);
    let tls = Tls::from_rustls(Some(server), Some(client));
    let (client, mut server) = bed.pair(&with(&tls));
    assert_eq!((name(&client), name(&server)), (Some("proxy"), None));
    talk(&client, &mut server);
    assert_eq!(tls.trust_pem(authority.pem()).unwrap_err().kind(), ErrorKind::Invalid);
}

#[allow(deprecated, reason = "these builders choose ring")]
fn configs(authority: &Authority) -> (ServerConfig, ClientConfig) {
    let own = authority.issue(&["proxy"]);
    let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let (chain, key) = (vec![der(&own.certificate)], PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap());
    let mut roots = RootCertStore::empty();
    roots.add(der(&authority.pem())).unwrap();
    let server = ServerConfig::builder().with_no_client_auth().with_single_cert(chain.clone(), key.clone_key());
    let client = ClientConfig::builder().with_root_certificates(roots).with_client_auth_cert(chain, key);
    (server.unwrap(), client.unwrap())
}

/// Passes the bytes of one client on to `server` in a TLS session of its own, as a sidecar does.
fn proxy(authority: &Authority, server: &Address, client_has_tls: bool) -> Address {
    let (as_server, as_client) = configs(authority);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, port) = (server.with_socket_addr(listener.local_addr().unwrap()), server.host_port().unwrap().port);
    thread::spawn(move || {
        let (front, mut back) = (listener.accept().unwrap().0, TcpStream::connect(("127.0.0.1", port)).unwrap());
        let mut session = ClientConnection::new(Arc::new(as_client), "localhost".try_into().unwrap()).unwrap();
        session.complete_io(&mut back).unwrap();
        for socket in [&front, &back] {
            socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        }
        let back = StreamOwned::new(session, back);
        if client_has_tls {
            relay(StreamOwned::new(ServerConnection::new(Arc::new(as_server)).unwrap(), front), back);
        } else {
            relay(front, back);
        }
    });
    address
}

fn relay(mut a: impl Read + Write, mut b: impl Read + Write) {
    let pass = |from: &mut dyn Read, to: &mut dyn Write| {
        io::copy(from, to).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    };
    while pass(&mut a, &mut b) && pass(&mut b, &mut a) {}
}
