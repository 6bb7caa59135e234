//! What programs do with tokio's types, on every pair of sides that can talk to each other.

use std::{
    io::{ErrorKind, IoSlice},
    net::SocketAddr,
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest},
    time::timeout,
};
use ucrpc_net::{
    TcpListener, TcpSocket, TcpStream, ToSocketAddrs, Transport,
    tcp::{OwnedReadHalf, OwnedWriteHalf, ReadHalf, WriteHalf},
};
use ucrpc_transport::__private::os::set_min_ttl;

/// A busy machine may take long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Addresses for the two sides of a stream.
const SCHEMES: [&str; 3] = ["tcp://", "auto://", "ucx://"];

async fn pair(scheme: &str) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind(format!("{scheme}127.0.0.1:0")).await.unwrap();
    let address = format!("{scheme}{}", listener.local_addr().unwrap());
    let both = async { tokio::join!(TcpStream::connect(address), listener.accept()) };
    let (client, server) = timeout(PATIENCE, both).await.expect("a connection");
    let ((server, peer), client) = (server.unwrap(), client.unwrap());
    assert_eq!((client.local_addr().unwrap(), server.peer_addr().unwrap()), (peer, peer));
    for stream in [&client, &server] {
        let transport = &stream.info().unwrap().transport;
        assert_eq!(matches!(transport, Transport::Ucx(_)), scheme == "ucx://", "{scheme} runs over {transport}");
    }
    (client, server)
}

fn data(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i.wrapping_mul(0x9E37_79B9) >> 13) as u8).collect()
}

/// The traits and markers that users of tokio's types rely on.
#[test]
fn the_types_have_the_traits_of_tokios() {
    fn shared<T: std::fmt::Debug + Send + Sync + Unpin>() {}
    fn io<T: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static>() {}
    fn half<R: AsyncRead + Send + Sync + Unpin, W: AsyncWrite + Send + Sync + Unpin>() {}
    fn from_std<T: TryFrom<std::net::TcpStream, Error = std::io::Error>>() {}
    shared::<TcpListener>();
    shared::<TcpStream>();
    io::<TcpStream>();
    half::<OwnedReadHalf, OwnedWriteHalf>();
    half::<ReadHalf<'_>, WriteHalf<'_>>();
    from_std::<TcpStream>();
}

#[tokio::test(flavor = "multi_thread")]
async fn both_directions_carry_every_byte_and_end_separately() {
    for scheme in SCHEMES {
        let (mut client, mut server) = pair(scheme).await;
        let (request, response) = (data(7_000_001), data(5_000_003));
        let answering = tokio::spawn({
            let (request, response) = (request.clone(), response.clone());
            async move {
                let mut all = Vec::new();
                server.read_to_end(&mut all).await.unwrap();
                assert!(all == request, "{scheme}: the request is different");
                server.write_all(&response).await.unwrap();
            }
        });
        client.write_all(&request).await.unwrap();
        client.shutdown().await.unwrap();
        let mut all = Vec::new();
        timeout(PATIENCE, client.read_to_end(&mut all)).await.expect(scheme).unwrap();
        assert!(all == response, "{scheme}: the response is different");
        answering.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn halves_work_in_different_tasks() {
    for scheme in SCHEMES {
        let (client, server) = pair(scheme).await;
        let echo = tokio::spawn(async move {
            let (mut reader, mut writer) = server.into_split();
            let copied = tokio::io::copy(&mut reader, &mut writer).await.unwrap();
            drop(writer);
            copied
        });
        let (mut reader, mut writer) = client.into_split();
        let sent = data(3_000_000);
        let expected = sent.clone();
        let writing = tokio::spawn(async move {
            writer.write_all(&sent).await.unwrap();
            // Dropping it ends the stream.
        });
        let mut all = Vec::new();
        timeout(PATIENCE, reader.read_to_end(&mut all)).await.expect(scheme).unwrap();
        assert!(all == expected, "{scheme}: other bytes came back");
        writing.await.unwrap();
        assert_eq!(echo.await.unwrap(), expected.len() as u64);
    }
}

#[tokio::test]
async fn halves_that_belong_together_can_be_reunited() {
    for scheme in SCHEMES {
        let ((client, server), (other, _)) = (pair(scheme).await, pair(scheme).await);
        let ((reader, writer), (other_reader, _)) = (client.into_split(), other.into_split());
        let error = other_reader.reunite(writer).unwrap_err();
        let mut client = reader.reunite(error.1).unwrap();
        client.write_all(b"x").await.unwrap();
        drop(server);
    }
}

#[tokio::test]
async fn shared_references_can_read_write_and_peek() {
    for scheme in SCHEMES {
        let (client, server) = pair(scheme).await;
        assert_eq!(server.try_read(&mut [0; 8]).unwrap_err().kind(), ErrorKind::WouldBlock);
        client.writable().await.unwrap();
        assert_eq!(client.try_write_vectored(&[IoSlice::new(b"ab"), IoSlice::new(b"cdef")]).unwrap(), 6);
        timeout(PATIENCE, server.readable()).await.expect(scheme).unwrap();
        let mut bytes = [0; 4];
        assert_eq!(server.peek(&mut bytes).await.unwrap(), 4);
        assert_eq!(server.try_read(&mut bytes).unwrap(), 4);
        assert_eq!(&bytes, b"abcd");
        let mut rest = Vec::new();
        assert_eq!(server.try_read_buf(&mut rest).unwrap(), 2);
        assert_eq!(rest, b"ef");
        client.set_nodelay(true).unwrap();
        drop(client);
        server.readable().await.unwrap();
        assert_eq!(server.try_read(&mut bytes).unwrap(), 0, "{scheme}: the end");
    }
}

/// What a plain client says first reaches the server whole, however it was cut.
#[tokio::test(flavor = "multi_thread")]
async fn plain_clients_are_served_on_the_same_port() {
    for scheme in ["tcp://", "auto://"] {
        let listener = TcpListener::bind(format!("{scheme}127.0.0.1:0")).await.unwrap();
        let address = listener.local_addr().unwrap();
        // The last ones begin like ucrpc's own clients.
        for first in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"x", b"UC", b"UCR", b""] {
            let client = tokio::spawn(async move {
                let mut client = tokio::net::TcpStream::connect(address).await.unwrap();
                client.write_all(first).await.unwrap();
                client.shutdown().await.unwrap();
                let mut answer = Vec::new();
                client.read_to_end(&mut answer).await.unwrap();
                answer
            });
            let (mut server, peer) = timeout(PATIENCE, listener.accept()).await.expect("a plain client").unwrap();
            assert_eq!(peer.ip(), address.ip());
            let mut request = Vec::new();
            server.read_to_end(&mut request).await.unwrap();
            assert_eq!(request, first);
            server.write_all(b"answer").await.unwrap();
            drop(server);
            assert_eq!(client.await.unwrap(), b"answer");
        }
    }
}

#[tokio::test]
async fn a_server_may_speak_first_to_a_plain_client() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (mut server, _) = timeout(PATIENCE, listener.accept()).await.expect("a silent client").unwrap();
    server.write_all(b"220 ready").await.unwrap();
    let mut greeting = [0; 9];
    client.read_exact(&mut greeting).await.unwrap();
    assert_eq!(&greeting, b"220 ready");
}

#[tokio::test]
async fn plain_servers_are_reached_with_a_tcp_address() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
    let (mut client, mut server) = (client.unwrap(), accepted.unwrap().0);
    server.write_all(b"hello").await.unwrap();
    drop(server);
    let mut greeting = String::new();
    client.read_to_string(&mut greeting).await.unwrap();
    assert_eq!(greeting, "hello");
}

#[tokio::test]
async fn a_plain_server_gets_only_the_programs_bytes_unless_the_address_has_a_scheme() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let clients = [
        TcpStream::connect(at).await,
        TcpStream::connect(at.to_string()).await,
        TcpStream::connect(&*at.to_string()).await,
        TcpStream::connect(("127.0.0.1", at.port())).await,
        TcpStream::connect(&[at][..]).await,
        TcpSocket::new_v4().unwrap().connect(at).await,
    ];
    for client in clients {
        client.unwrap().write_all(b"disk 3 is full").await.unwrap();
        let mut all = Vec::new();
        timeout(PATIENCE, listener.accept().await.unwrap().0.read_to_end(&mut all)).await.unwrap().unwrap();
        assert_eq!(all, b"disk 3 is full");
    }
}

#[tokio::test]
async fn several_tasks_may_accept_at_once() {
    let listener = std::sync::Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
    let accepting: Vec<_> = (0..4)
        .map(|_| {
            let listener = listener.clone();
            tokio::spawn(async move { listener.accept().await.unwrap().1 })
        })
        .collect();
    tokio::task::yield_now().await;
    let mut ours = Vec::new();
    for _ in 0..4 {
        ours.push(TcpStream::connect(format!("auto://{}", listener.local_addr().unwrap())).await.unwrap());
    }
    let mut peers: Vec<SocketAddr> = Vec::new();
    for task in accepting {
        peers.push(timeout(PATIENCE, task).await.expect("each gets one").unwrap());
    }
    let mut expected: Vec<_> = ours.iter().map(|stream| stream.local_addr().unwrap()).collect();
    peers.sort();
    expected.sort();
    assert_eq!(peers, expected);
}

#[tokio::test]
async fn errors_have_the_kinds_of_tokios() {
    let free = TcpListener::bind("127.0.0.4:0").await.unwrap().local_addr().unwrap();
    assert_eq!(TcpStream::connect(free).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    for bad in ["127.0.0.1", "unix:///tmp/x", "mem://x", "http://127.0.0.1:80"] {
        assert_eq!(TcpStream::connect(bad).await.unwrap_err().kind(), ErrorKind::InvalidInput, "{bad}");
    }
    let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let error = TcpListener::bind(taken.local_addr().unwrap()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AddrInUse);
}

/// Servers that do not know ucrpc react to its hello in three ways: they hang up, they wait, or they say what they always say.
#[tokio::test]
async fn plain_servers_are_reached_after_a_greeting() {
    for reaction in ["hangs up", "waits", "speaks first"] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                if reaction == "speaks first" {
                    let _ = stream.write_all(b"220 ready").await;
                }
                let mut request = [0; 4];
                stream.read_exact(&mut request).await.unwrap();
                match &request {
                    b"PING" => return stream.write_all(b"PONG").await.unwrap(),
                    _ if reaction == "hangs up" => {}
                    _ => drop(tokio::spawn(async move { stream.read_to_end(&mut Vec::new()).await })),
                }
            }
        });
        let mut client =
            timeout(PATIENCE, TcpStream::connect(format!("auto://{address}"))).await.expect(reaction).unwrap();
        assert_eq!(client.info().unwrap().transport, Transport::Tcp);
        client.write_all(b"PING").await.unwrap();
        let mut answer = String::new();
        timeout(PATIENCE, client.read_to_string(&mut answer)).await.expect(reaction).unwrap();
        assert!(answer.ends_with("PONG"), "{answer:?}");
        server.await.unwrap();
    }
}

/// As with tokio's types, polls report readiness until an operation finds nothing to do, and the end makes everything ready.
#[tokio::test]
async fn readiness_lasts_until_an_operation_would_block() {
    let (mut client, mut server) = pair("ucx://").await;
    let noop = &mut std::task::Context::from_waker(std::task::Waker::noop());
    assert!(server.poll_read_ready(noop).is_pending() && client.poll_write_ready(noop).is_ready());
    client.write_all(b"ping").await.unwrap();
    server.read_exact(&mut [0; 4]).await.unwrap();
    assert!(server.poll_read_ready(noop).is_ready());
    assert_eq!(server.try_read(&mut [0; 4]).unwrap_err().kind(), ErrorKind::WouldBlock);
    assert!(server.poll_read_ready(noop).is_pending());
    while timeout(Duration::from_millis(200), client.write(&[0; 100_000])).await.is_ok() {}
    drop(server);
    timeout(PATIENCE, client.writable()).await.expect("the end").unwrap();
}

#[tokio::test]
async fn the_port_of_a_dropped_listener_is_free_at_once() {
    let mut listener = TcpListener::bind("127.0.0.3:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    for _ in 0..200 {
        drop(listener);
        listener = TcpListener::bind(address).await.unwrap();
    }
    // Whoever else has the socket, such as systemd, keeps it.
    listener.set_ttl(7).unwrap();
    let listener = tokio::net::TcpListener::from_std(listener.into_std().unwrap()).unwrap();
    let _client = tokio::net::TcpStream::connect(address).await.unwrap();
    assert_eq!(timeout(PATIENCE, listener.accept()).await.unwrap().unwrap().0.ttl().unwrap(), 7);
}

#[tokio::test]
async fn halves_are_ready_and_lead_to_their_stream_and_its_options() {
    for scheme in SCHEMES {
        let (client, mut server) = pair(scheme).await;
        let (reader, mut writer) = client.into_split();
        writer.as_ref().set_ttl(9).unwrap();
        assert_eq!(SockRef::from(reader.as_ref()).ttl_v4().unwrap(), 9, "{scheme}");
        assert!(writer.ready(Interest::WRITABLE).await.unwrap().is_writable());
        writer.write_all(b"x").await.unwrap();
        let (from_client, to_client) = server.split();
        assert!(timeout(PATIENCE, from_client.ready(Interest::READABLE)).await.unwrap().unwrap().is_readable());
        assert_eq!(to_client.as_ref().try_read(&mut [0; 2]).unwrap(), 1);

        let mut client = reader.reunite(writer).unwrap();
        let sent = client.async_io(Interest::WRITABLE, || SockRef::from(&client).send(b"y")).await;
        if scheme == "ucx://" {
            assert_eq!(sent.unwrap_err().kind(), ErrorKind::Unsupported);
        } else {
            assert_eq!((sent.unwrap(), server.read_u8().await.unwrap()), (1, b'y'));
        }
        SockRef::from(&server).set_linger(Some(Duration::ZERO)).unwrap();
        drop(server);
        assert!(timeout(PATIENCE, client.read(&mut [0])).await.unwrap().is_err(), "{scheme}: a reset");
    }
}

#[tokio::test]
async fn a_socket_keeps_its_options_and_address_for_any_server() {
    let bound = |address: &str| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(address.parse().unwrap()).unwrap();
        SockRef::from(&socket).set_ttl_v4(11).unwrap();
        (socket.local_addr().unwrap(), socket)
    };
    let ((at, listener), (from, client)) = (bound("127.0.0.1:0"), bound("127.0.0.2:0"));
    let listener = listener.listen(16).unwrap();
    let (client, (mut server, peer)) = tokio::try_join!(client.connect_auto(at), listener.accept()).unwrap();
    assert_eq!((peer, client.ttl().unwrap(), server.ttl().unwrap()), (from, 11, 11));
    drop(client);
    assert_eq!(timeout(PATIENCE, server.read(&mut [0])).await.unwrap().unwrap(), 0);

    let (plain, (from, client)) = (tokio::net::TcpListener::bind("127.0.0.5:0").await.unwrap(), bound("127.0.0.2:0"));
    let second = async {
        drop(plain.accept().await);
        plain.accept().await
    };
    let (mut client, (mut server, peer)) =
        tokio::try_join!(client.connect_auto(plain.local_addr().unwrap()), second).unwrap();
    client.write_all(b"x").await.unwrap();
    assert_eq!((peer, client.ttl().unwrap(), server.read_u8().await.unwrap()), (from, 11, b'x'));
}

#[test]
fn a_link_local_address_keeps_its_scope() {
    let address: SocketAddr = "[fe80::1%7]:80".parse().unwrap();
    assert_eq!(address.to_addresses().unwrap()[0].host_port().unwrap().literal(), Some(address));
}

/// Makes the kernel drop every packet for this socket, as if the network were dead.
fn cut(stream: &TcpStream) {
    stream.set_keepalive(None).unwrap();
    set_min_ttl(stream, u8::MAX).unwrap();
}

#[tokio::test]
async fn a_dead_network_is_noticed_in_seconds_and_a_slow_reader_is_not_given_up() {
    // Less than the default. The kernel alone would take a quarter of an hour, or for ever.
    const SOON: Duration = Duration::from_secs(14);
    let lost = async |bytes: usize| {
        let (mut client, mut server) = pair("auto://").await;
        // Nothing of the handshake is left to send again.
        client.write_all(b"x").await.unwrap();
        server.read_u8().await.unwrap();
        client.set_keepalive(Some(ucrpc_net::Keepalive::default())).unwrap();
        cut(&server);
        let talk = async { client.write_all(&vec![0; bytes]).await.and(client.read(&mut [0]).await) };
        assert_eq!(timeout(SOON, talk).await.expect("noticed").unwrap_err().kind(), ErrorKind::TimedOut, "{bytes}");
    };
    let slow = async {
        let (mut client, mut server) = pair("auto://").await;
        client.set_keepalive(Some(ucrpc_net::Keepalive::default())).unwrap();
        let (all, mut read) = (vec![1; 20 << 20], vec![0; 20 << 20]);
        let late = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            server.read_exact(&mut read).await
        };
        tokio::try_join!(client.write_all(&all), late).unwrap();
    };
    tokio::join!(lost(0), lost(1), lost(20 << 20), slow);
}

#[tokio::test]
async fn a_quiet_and_a_busy_stream_survive_an_outage() {
    let survives = async |bytes: usize| {
        let (mut client, mut server) = pair("auto://").await;
        cut(&server);
        client.write_all(&vec![7; bytes]).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;

        set_min_ttl(&server, 0).unwrap();
        client.write_all(&[7]).await.unwrap();
        timeout(PATIENCE, server.read_exact(&mut vec![0; bytes + 1])).await.unwrap().unwrap();
    };
    tokio::join!(survives(0), survives(1000));
}
