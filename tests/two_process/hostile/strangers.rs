//! Peers without the cluster key. UCX must never see anything that they send.

use std::{fs, net::TcpListener, os::fd::AsRawFd, time::Duration};

use libtest_mimic::Trial;
use testkit::raw::{Raw, hello as greeting};
use ucrpc::transport::__private::proto::hello::{self, Message, Want};

use crate::{
    Outcome,
    process::{Env, Peer, TRUST},
};

pub(super) fn trials() -> Vec<Trial> {
    vec![
        Trial::test("hostile/strangers/server-does-nothing-for-them", does_nothing),
        Trial::test("hostile/strangers/client-starts-no-ucx", client_starts_none),
    ]
}

/// A server and a client with the default settings, with all of UCX's transports allowed.
const USUAL: Env<'static> = &[(TRUST, "default"), ("UCX_TLS", "all")];

/// The parts of a process's state that a stranger must not change.
#[derive(Debug, PartialEq, Eq)]
struct Possessions {
    /// Open files and other descriptors, except sockets.
    open: Vec<String>,
    mapped: Vec<String>,
    /// Addresses on which other machines can reach the process, in the kernel's format.
    reachable: Vec<String>,
}

fn possessions(peer: &Peer) -> Possessions {
    let folder = format!("/proc/{}", peer.id());
    let read = |name: &str| fs::read_to_string(format!("{folder}/{name}")).expect("proc");
    let fds = fs::read_dir(format!("{folder}/fd")).expect("proc").flatten();
    let links = fds.filter_map(|fd| Some(fs::read_link(fd.path()).ok()?.display().to_string()));
    let (sockets, mut open): (Vec<_>, Vec<_>) = links.partition(|link| link.starts_with("socket:"));
    // glibc opens this file for a moment to count the processors, such as when a new thread allocates.
    open.retain(|link| link != "/sys/devices/system/cpu/online");
    open.sort();
    let mut mapped: Vec<String> =
        read("maps").lines().filter_map(|line| line.split_whitespace().nth(5)).map(str::to_owned).collect();
    mapped.sort();
    mapped.dedup();
    let mut reachable = Vec::new();
    for table in ["tcp", "tcp6", "udp", "udp6"] {
        for line in read(&format!("net/{table}")).lines().skip(1) {
            let words: Vec<&str> = line.split_whitespace().collect();
            // A socket without a peer: anybody may send to it, or connect.
            if words[2].bytes().all(|b| b"0:".contains(&b)) && sockets.contains(&format!("socket:[{}]", words[9])) {
                reachable.push(format!("{table} {}", words[1]));
            }
        }
    }
    Possessions { open, mapped, reachable }
}

/// The hello of earlier versions carried a worker address, which went to UCX: 227 bytes ended a server, made it write into other
/// processes' files, and made it connect to hosts that the stranger chose.
fn with_worker_address(want: Want, address: &[u8]) -> Vec<u8> {
    let mut bytes = hello::encode(&Message::ClientHello(greeting(want)));
    // The fingerprint of these settings. With it, an earlier server would have tried UCX.
    let settings = b"ucx=1.13 error_handling=peer MM_ERROR_HANDLING=y";
    let fingerprint: u64 = 0x12d5_a91b_092d_43fb;
    let len = settings.len() as u16;
    let ucx = [&[1, 0, 13, 0, 1, 0][..], &fingerprint.to_le_bytes(), &len.to_le_bytes(), settings, address].concat();
    bytes.extend([&9_u16.to_le_bytes()[..], &(ucx.len() as u16).to_le_bytes(), &ucx].concat());
    let fields = bytes.len() as u32 - 12;
    bytes[8..12].copy_from_slice(&fields.to_le_bytes());
    bytes
}

/// A worker address with one transport.
fn worker_address(name: u16, device: &[u8], interface: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x20];
    bytes.extend([7; 8]);
    bytes.extend([0, 0x80 | device.len() as u8]);
    bytes.extend(device);
    bytes.extend(name.to_le_bytes());
    // Speed, priority and capabilities, as UCX 1.13 gives them for its shared memory.
    bytes.extend([0x77, 0xcc, 0x2b, 0x32, 0, 0x4c, 0x3e, 0x50, 0x77, 0xcc, 0xab, 0x33, 0, 0x4f, 0x23, 0]);
    bytes.push(0x80 | interface.len() as u8);
    bytes.extend(interface);
    bytes
}

fn does_nothing() -> Outcome {
    let victim = tempfile::NamedTempFile::new().expect("a file");
    fs::write(victim.path(), [0; 4096]).expect("ours");
    let trap = TcpListener::bind("127.0.0.1:0").expect("bind");
    trap.set_nonblocking(true).expect("a socket");
    let port = trap.local_addr().expect("bound").port();
    let mut server = Peer::start("server", USUAL);
    let address = server.listen("auto://127.0.0.1:0 mode=echo");
    let place = address.split_once("://").expect("an address").1.to_owned();
    // Connect once before, because the first connection opens what stays open.
    let mut witness = Peer::start("witness", USUAL);
    let opened = witness.connect(&format!("{address} mode=ping"));
    assert_eq!((opened.get("transport"), opened.get("reason")), ("tcp", "NoDevice"), "{opened:?}");
    server.expect("accepted");
    witness.expect("echoed");
    let before = possessions(&server);
    assert!(!before.mapped.iter().any(|file| file.contains("libucp")), "nobody has proved a key: {before:?}");
    let port_in_use: u16 = place.rsplit_once(':').expect("a port").1.parse().expect("a port");
    assert_eq!(before.reachable, [format!("tcp 0100007F:{port_in_use:04X}")], "it listens elsewhere, too");
    // A segment of shared memory that is reached as "this descriptor of this process", and a tcp interface at our trap.
    let (me, file) = (u64::from(std::process::id()), victim.as_file().as_raw_fd() as u64);
    let descriptor = (me | file << 30).to_le_bytes();
    let addresses = [
        worker_address(0xd3a7, &[1; 8], &descriptor),
        worker_address(0x19cf, &[0, 2, 127, 0, 0, 1], &port.to_be_bytes()),
        vec![0; 200],
    ];
    for want in [Want::Auto, Want::Ucx] {
        for address in &addresses {
            let mut raw = Raw::connect(&place);
            raw.write(&with_worker_address(want, address));
            match raw.answer() {
                Message::Accept(accept) => assert_eq!(accept.transport, hello::Transport::Tcp),
                Message::Reject(reject) => assert_eq!(reject.code, 4, "{}", reject.text),
                other => panic!("{other:?}"),
            }
            assert_eq!(possessions(&server), before, "the server did something for a stranger");
        }
    }
    std::thread::sleep(Duration::from_millis(300));
    assert!(trap.accept().is_err(), "the server connected where a stranger sent it");
    assert_eq!(possessions(&server), before);
    assert_eq!(fs::read(victim.path()).expect("ours"), [0; 4096]);
    let now = crate::process::now_us();
    while witness.expect("echoed").number("at") < now {}
    witness.quit();
    server.quit();
    Ok(())
}

/// A server without the key cannot make the client start UCX, either.
fn client_starts_none() -> Outcome {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let place = listener.local_addr().expect("bound");
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        let hello = crate::relay::Side::new(stream.try_clone().expect("clone a socket")).read();
        let Some((Message::ClientHello(hello), _)) = hello else { panic!("no hello but {hello:?}") };
        // An unexpected Accept over UCX, with an address that would crash UCX.
        let ucx = hello::UcxInfo {
            version: (1, 13, 1),
            fingerprint: 0,
            settings: String::new(),
            worker_address: worker_address(0xd3a7, &[1; 8], &[0; 8]),
        };
        let accept = hello::Accept {
            transport: hello::Transport::Ucx,
            fallback: None,
            ucx: Some(ucx),
            required_features: 0,
            supported_features: 0,
            conn: 0,
            generation: 1,
            max_message: 1 << 20,
            max_head: 1 << 20,
            credit: hello.credit,
            keepalive_ms: 0,
            endpoint: Some(0),
        };
        std::io::Write::write_all(&mut stream, &hello::encode(&Message::Accept(accept))).expect("it listens");
        stream
    });
    let mut client = Peer::start("client", USUAL);
    let line = client.ask(&format!("connect auto://{place}"), "connected");
    assert_eq!((line.get("ok"), line.get("kind")), ("false", "Protocol"), "{line:?}");
    assert!(!possessions(&client).mapped.iter().any(|file| file.contains("libucp")), "the client has loaded ucx");
    drop(server.join());
    client.quit();
    Ok(())
}
