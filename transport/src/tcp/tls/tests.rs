use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    io::{self, IoSlice, IoSliceMut, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    os::fd::AsRawFd,
    rc::Rc,
    time::{Duration, UNIX_EPOCH},
};

use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

use crate::{
    ConnectionConfig, Dispatcher, DispatcherConfig, ListenConfig, Result, Tls,
    connection::Connecting,
    shared::{command::Command, connection},
    testkit::{
        certs::{self, Authority},
        wait::eventually,
    },
    tls::{Established, Session, Wire},
};

/// One end of a socket in memory.
#[derive(Default)]
struct End {
    incoming: Rc<RefCell<VecDeque<u8>>>,
    outgoing: Rc<RefCell<VecDeque<u8>>>,
    capacity: usize,
    ended: Cell<Option<Shutdown>>,
}

impl End {
    fn room(&self) -> usize {
        self.capacity - self.outgoing.borrow().len()
    }
}

fn or_would_block(len: usize) -> io::Result<usize> {
    if len == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(len) }
}

impl Wire for End {
    fn receive(&self, buf: &mut [u8]) -> io::Result<usize> {
        let mut incoming = self.incoming.borrow_mut();
        incoming.make_contiguous();
        or_would_block(incoming.read(buf)?)
    }

    fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        assert_ne!(self.ended.get(), Some(Shutdown::Write));
        let len = slices[0].len().min(self.room());
        self.outgoing.borrow_mut().extend(&slices[0][..len]);
        or_would_block(len)
    }

    fn end(&self, how: Shutdown) -> io::Result<()> {
        self.ended.set(Some(how));
        Ok(())
    }
}

type Side = (Box<dyn Session>, End, Established);

/// The client and the server after their handshake.
fn shake(client: &Tls, server: &Tls, capacity: usize) -> Result<[Side; 2]> {
    let a = End { capacity, ..End::default() };
    let b = End { incoming: a.outgoing.clone(), outgoing: a.incoming.clone(), capacity, ..End::default() };
    let client = client.0.keys.connect(Vec::new(), "localhost", client.expected().unwrap_or("localhost"))?;
    let mut sides = [(client, a, None), (server.0.keys.accept(Vec::new(), Vec::new())?, b, None)];
    while sides.iter().any(|side| side.2.is_none()) {
        for (session, end, established) in &mut sides {
            *established = session.handshake(end)?;
        }
    }
    Ok(sides.map(|(session, end, established)| (session, end, established.unwrap())))
}

fn mutual(authority: &Authority, names: &[&str]) -> Tls {
    let own = authority.issue(names);
    Tls::from_pem(own.certificate, own.key).unwrap().trust_pem(authority.pem()).unwrap()
}

fn pair(capacity: usize) -> [Side; 2] {
    let tls = mutual(&Authority::new("ca"), &[]);
    shake(&tls, &tls, capacity).unwrap()
}

fn size() -> impl Strategy<Value = usize> {
    prop_oneof![0..40_usize, 16_000..18_000_usize, 0..290_000_usize]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(27), ..ProptestConfig::default() })]

    #[test]
    fn short_means_empty_or_full_and_no_byte_is_lost(room in size(), steps in vec((any::<bool>(), size(), size()), 1..30)) {
        let [(mut writer, out, _), (mut reader, into, _)] = pair(room + 50);
        let pattern = (0..=250).collect::<Vec<u8>>().repeat(2400);
        let (mut written, mut read) = (0, 0);
        let mut take = |first: usize, second: usize| {
            let mut buf = vec![0; first + second + 1];
            let (a, b) = buf.split_at_mut(first);
            let got = reader.read(&into, &mut [IoSliceMut::new(a), IoSliceMut::new(b)]).map_err(|e| e.kind());
            let len = if got == Err(io::ErrorKind::WouldBlock) { 0 } else { got.unwrap() };
            assert!(buf[..len] == pattern[read % 251..][..len]);
            read += len;
            if len < buf.len() {
                assert!(into.incoming.borrow().is_empty());
                let again = reader.read(&into, &mut [IoSliceMut::new(&mut buf)]).ok();
                assert!(again.is_none() || (again == Some(0) && (len == 0 || into.ended.get() == Some(Shutdown::Read))));
            }
            got
        };
        for (writes, first, second) in steps {
            if writes {
                let (a, b) = pattern[written % 251..][..first + second].split_at(first);
                let len = writer.write(&out, &[IoSlice::new(a), IoSlice::new(b)]).unwrap_or(0);
                assert!((len == first + second && writer.is_flushed()) || out.room() == 0);
                written += len;
            } else {
                assert_ne!(take(first, second), Ok(0));
            }
        }
        writer.close(&out).unwrap();
        while take(100, 20_000) != Ok(0) {
            writer.flush(&out).unwrap();
        }
        assert_eq!((read, out.ended.get()), (written, Some(Shutdown::Write)));
    }
}

#[test]
fn a_changed_record_ends_the_stream_after_the_good_ones() {
    let [(mut writer, out, _), (mut reader, into, _)] = pair(1 << 20);
    for text in [b"good", b"evil"] {
        writer.write(&out, &[IoSlice::new(text)]).unwrap();
    }
    *into.incoming.borrow_mut().back_mut().unwrap() ^= 1;
    let mut read = || reader.read(&into, &mut [IoSliceMut::new(&mut [0; 100])]).map_err(|error| error.kind());
    assert_eq!([read(), read()], [Ok(4), Err(io::ErrorKind::ConnectionAborted)]);
    assert_eq!(into.ended.get(), Some(Shutdown::Read), "an edge announces the error");
}

#[test]
fn records_with_almost_no_data_do_not_keep_the_reader() {
    let [(mut writer, out, _), (mut reader, into, _)] = pair(4 << 20);
    (0..90_000).for_each(|_| drop(writer.write(&out, &[IoSlice::new(b"x")])));
    let mut read = || reader.read(&into, &mut [IoSliceMut::new(&mut vec![0; 1 << 20])]);
    assert!(read().unwrap() < 90_000);
    assert!(read().unwrap_err().to_string().contains("almost no data"));
}

#[test]
fn only_the_two_ends_of_a_session_have_its_proofs() {
    let validations = |sides: [Side; 2]| sides.map(|(.., done)| [done.shm_client, done.shm_server, done.ucx]);
    let ([client, server], [other, _]) = (validations(pair(4096)), validations(pair(4096)));
    assert_eq!(client, server);
    assert_eq!(client.iter().chain(&other).collect::<std::collections::HashSet<_>>().len(), 6);
}

#[test]
fn a_server_needs_the_expected_name_from_a_trusted_authority() {
    const ID: &str = "spiffe://prod/store";
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let expect = |name: &str, by: &Authority, names: &[&str]| {
        let sides = shake(&mutual(&ours, &[]).expect(name), &mutual(by, names), 4096);
        sides.map(|[client, _]| client.2.info.certificate.clone().unwrap()).map_err(|error| error.to_string())
    };
    let certificate = expect(ID, &ours, &["store.prod", ID]).unwrap();
    assert_eq!((certificate.name(), &certificate.dns_names[0][..]), (Some(ID), "store.prod"));
    assert_eq!(certificate.expires, Some(UNIX_EPOCH + Duration::from_secs(certs::EXPIRES)));
    assert_eq!(expect("store.prod", &ours, &["store.prod"]).unwrap().spiffe_id(), None);
    for (name, by, names, why) in [
        (ID, &theirs, &[ID][..], "not from an authority"),
        (ID, &ours, &["spiffe://prod/store2"], "must have only"),
        (ID, &ours, &[ID, "spiffe://prod/admin"], "must have only"),
        (ID, &ours, &[], "must have only"),
        ("store.prod", &ours, &["other.prod"], "is not for \"store.prod\""),
        ("no name", &ours, &[], "is not a DNS name"),
    ] {
        let error = expect(name, by, names).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
}

/// The error of a blocking client that writes to a server which has closed the connection right after its handshake.
fn failed_write(client: &Tls, server: &Tls) -> io::Error {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let serve = || {
        let (mut socket, _) = listener.accept().unwrap();
        let mut session = server.0.keys.accept(Vec::new(), Vec::new()).unwrap();
        let end = End { capacity: usize::MAX, ..End::default() };
        let mut chunk = [0; 4096];
        while let Ok(len @ 1..) = socket.read(&mut chunk) {
            end.incoming.borrow_mut().extend(&chunk[..len]);
            let step = session.handshake(&end);
            socket.write_all(end.outgoing.take().make_contiguous()).unwrap();
            if !matches!(step, Ok(None)) {
                break;
            }
        }
    };

    let mut stream = std::thread::scope(|scope| {
        scope.spawn(serve);
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.connect_blocking("localhost", socket).unwrap()
    });
    eventually("a write fails", || stream.write_all(b"request").and_then(|()| stream.flush()).err())
}

#[test]
fn a_blocking_write_fails_with_the_servers_alert_if_there_is_one() {
    let authority = Authority::new("ca");
    let tls = mutual(&authority, &[]);
    let anonymous = Tls::anonymous().trust_pem(authority.pem()).unwrap();

    let refused = failed_write(&anonymous, &tls);
    assert_eq!(refused.to_string(), "TLS: the server demands a certificate, and this side has none");
    std::assert_matches!(refused.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset, "{refused:?}");

    let closed = failed_write(&tls, &tls);
    assert!(closed.raw_os_error().is_some(), "{closed}");
}

#[test]
fn files_are_read_as_people_save_them_and_errors_name_them() {
    let (folder, authority) = (tempfile::tempdir().unwrap(), Authority::new("ca"));
    let own = authority.issue(&[]);
    let both = format!("\u{feff}{}a comment\n\u{feff}{}", own.key, own.certificate).replace('\n', "\r\n");
    for text in [both.replace('\n', ""), both] {
        Tls::from_pem(&text, &text).unwrap();
    }
    let ([certificate, key], [_, other]) =
        (own.write(folder.path(), "a"), authority.issue(&[]).write(folder.path(), "b"));
    for (result, why) in [
        (Tls::from_files(&certificate, &other), "b.key does not belong to"),
        (Tls::from_files(&key, &certificate), "a.key has no certificate"),
        (Tls::from_files(&certificate, &certificate), "a.crt has no private key"),
        (Tls::from_pem(&own.certificate[..200], &own.key), "cut off"),
        (Tls::anonymous().trust(folder.path().join("none")), "none: No such file"),
        (Tls::anonymous().trust_pem(""), "has no certificate"),
    ] {
        let error = result.unwrap_err();
        assert!(error.text().contains(why), "{error}");
    }
    let (pipe, feed) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC).unwrap();
    std::fs::File::from(feed).write_all(own.key.as_bytes()).unwrap();
    let piped = Tls::from_files(&certificate, format!("/proc/self/fd/{}", pipe.as_raw_fd())).unwrap();
    piped.trust_pem(authority.pem()).unwrap().reload().unwrap();
}

#[test]
fn renewal_keeps_the_old_certificate_until_the_new_one_is_usable() {
    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose as Usage, IsCa, date_time_ymd};
    type Change = fn(&mut CertificateParams);
    let (folder, root) = (tempfile::tempdir().unwrap(), Authority::new("root"));
    let (by, client) = (root.intermediate("by"), Tls::anonymous().trust_pem(root.pem()).unwrap());
    let write = |name: &str, chain: &str, change: Change| {
        let own = by.issue_with(&[name], change);
        certs::Issued { certificate: own.certificate + chain, ..own }.write(folder.path(), "tls")
    };
    let (chain, expired) = (by.pem(), |params: &mut CertificateParams| params.not_after = date_time_ymd(2001, 1, 1));
    let [certificate, key] = write("expired", &chain, expired);
    let server = Tls::from_files(certificate, key).unwrap();
    let shown = || shake(&client, &server, 4096).unwrap()[0].2.info.certificate.clone().unwrap().dns_names.remove(0);
    write("first", &chain, |_| {});
    assert_eq!((server.reload(), shown()), (Ok(()), "first".to_owned()));
    let faults: [(&str, Change, &str); 7] = [
        (&chain, expired, "has expired"),
        (&chain, |params| params.not_before = date_time_ymd(2099, 1, 1), "is not valid yet"),
        (&chain, |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), "is that of an authority"),
        (&chain, |params| params.extended_key_usages = vec![Usage::ClientAuth], "is not for servers"),
        (&chain, |params| params.subject_alt_names.clear(), "has no subjectAltName"),
        ("", |_| {}, "lacks the intermediate"),
        (&chain[..200], |_| {}, "is cut off"),
    ];
    for (chain, change, why) in faults {
        write("second", chain, change);
        let error = server.reload().unwrap_err();
        assert!(error.text().contains("tls.crt") && error.text().contains(why), "{error}");
        assert_eq!((shown(), server.stats().renewal_error), ("first".to_owned(), Some(error.text().to_owned())));
    }
    // This side has never been a client.
    write("second", &chain, |params| params.extended_key_usages = vec![Usage::ServerAuth]);
    assert_eq!((server.reload(), shown(), server.stats().renewal_error), (Ok(()), "second".to_owned(), None));
}

#[test]
fn a_removed_authority_is_not_trusted_while_other_files_are_unusable() {
    let (folder, [ours, removed]) = (tempfile::tempdir().unwrap(), ["ours", "removed"].map(Authority::new));
    let ([certificate, key], more) = (ours.issue(&[]).write(folder.path(), "tls"), folder.path().join("more.crt"));
    std::fs::write(&more, ours.pem()).unwrap();
    let server = Tls::from_files(certificate, &key).unwrap().trust(&more).unwrap();
    let server = server.trust(removed.write(folder.path())).unwrap();
    let stranger = mutual(&removed, &[]).trust_pem(ours.pem()).unwrap();
    shake(&stranger, &server, 4096).unwrap();
    std::fs::write(&key, ours.issue(&[]).key).unwrap();
    std::fs::remove_file(more).unwrap();
    ours.write(folder.path());
    assert!(server.reload().unwrap_err().text().contains("does not belong"));
    assert!(shake(&stranger, &server, 4096).err().unwrap().text().contains("not from an authority"));
    shake(&mutual(&ours, &[]), &server, 4096).unwrap();
}

#[test]
fn an_authority_in_a_comment_is_not_trusted() {
    let [ours, other] = ["ours", "other"].map(Authority::new);
    let commented = String::from_iter(other.pem().lines().map(|line| format!("# {line}\n")));
    for rest in [commented, format!("# old: {}", other.pem())] {
        let client = Tls::anonymous().trust_pem(ours.pem() + &rest).unwrap();
        let own = other.issue(&[]);
        let error = shake(&client, &Tls::from_pem(own.certificate, own.key).unwrap(), 4096).err().unwrap();
        assert!(error.text().contains("not from an authority"), "{rest}: {error}");
    }
}

#[test]
fn no_certificate_of_a_bundle_is_skipped_silently() {
    let [first, second] = ["first", "second"].map(|name| Authority::new(name).pem());
    let lines = first.lines().count();
    for (bundle, line) in [
        (format!("{first}  {second}"), lines + 1),
        (format!("{}{second}", first.trim_end()), lines),
        (first.clone() + &second.replace(" CERTIFICATE", " TRUSTED CERTIFICATE"), lines + 1),
    ] {
        for end in ["\n", "\r\n", "\r"] {
            let error = Tls::anonymous().trust_pem(bundle.replace('\n', end)).unwrap_err();
            assert!(error.text().starts_with(&format!("line {line} of the PEM text must be")), "{error}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, rng_seed: RngSeed::Fixed(37), ..ProptestConfig::default() })]

    #[test]
    fn no_changed_file_panics_or_is_quoted(edits in vec((any::<usize>(), 0..=0x80_u8), 0..4), cut: usize) {
        let own = Authority::new("ca").issue(&[]);
        let mut files = [own.certificate.clone().into_bytes(), own.key.clone().into_bytes()];
        let (file, is_cut) = (&mut files[cut % 2], cut % 3 == 0);
        for (at, byte) in &edits {
            let len = file.len();
            file[at % len] = *byte;
        }
        file.truncate(if is_cut { cut % file.len() } else { usize::MAX });
        match Tls::from_pem(&files[0], &files[1]).and_then(|tls| tls.trust_pem(&files[0])) {
            Ok(tls) => tls.0.keys.can_serve().unwrap(),
            Err(error) => assert!((is_cut || !edits.is_empty()) && !error.text().contains(&own.key[80..90]), "{error}"),
        }
    }
}

#[test]
fn a_slow_address_is_kept_while_the_next_is_dialled_with_and_without_tls() {
    let tls = mutual(&Authority::new("ca"), &[]);
    for (tls, second_fails) in [(None, false), (None, true), (Some(tls.clone()), false), (Some(tls), true)] {
        let on = Dispatcher::spawn(DispatcherConfig::default().ucx(false).shared_memory(false)).unwrap();
        let config = ConnectionConfig::default().tls(tls).connect_timeout(Duration::from_secs(60));
        let [first, second] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let resolved = [&first, &second].map(|listener| listener.local_addr().unwrap());
        let (client, half) = connection::pair(on.shared.clone(), config.clone());
        on.shared.command(Command::Connect {
            half: Box::new(half),
            address: "localhost:1".parse().unwrap(),
            resolved: resolved.into(),
        });
        let (mut loser, _) = second.accept().unwrap();
        if second_fails {
            loser.shutdown(Shutdown::Write).unwrap();
            io::copy(&mut loser, &mut io::sink()).unwrap();
        }
        // Only now does the first address answer.
        let mut listener = on.listen_on(first, ListenConfig::default().connection(config)).unwrap();
        let client = Connecting::new(client.into()).blocking().unwrap();
        let server = listener.blocking_accept().unwrap();
        assert_eq!((server.info().unwrap().peer, on.stats().handshakes_failed), (client.info().unwrap().local, 0));
        // This ends because the other socket is closed.
        io::copy(&mut loser, &mut io::sink()).unwrap();
        on.shutdown();
    }
}
