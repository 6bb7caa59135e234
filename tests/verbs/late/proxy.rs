//! A proxy for the control socket, which can tell the two sides of its end at different times.

use std::{
    io,
    net::{Shutdown, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

use testkit::relay::Relay;

use super::plan::Side;

pub struct Proxy {
    pub address: String,
    listener: Option<Relay>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The client's and the server's socket of each connection.
    sockets: Mutex<Vec<Arc<[TcpStream; 2]>>>,
    is_lagging: AtomicBool,
}

impl Proxy {
    pub fn start(server: &str) -> Self {
        let (shared, place) = (Arc::<Shared>::default(), server.trim_start_matches("auto://").to_owned());
        let theirs = shared.clone();
        let listener = Relay::start(server, move |link| {
            let client = link.client.try_clone().expect("a descriptor").into();
            let pair = Arc::new([client, TcpStream::connect(&place).expect("the server listens")]);
            theirs.sockets.lock().expect("no panic").push(pair.clone());

            thread::scope(|scope| {
                scope.spawn(|| theirs.copy(&pair[0], &pair[1]));
                theirs.copy(&pair[1], &pair[0]);
            });
        });
        Self { address: listener.address().to_owned(), listener: Some(listener), shared }
    }

    /// From now on, it takes no connection, and neither side learns that the other has closed its socket.
    pub fn lag(&mut self) {
        self.listener = None;
        self.shared.is_lagging.store(true, SeqCst);
    }

    pub fn cut(&self, side: Side) {
        for pair in &*self.shared.sockets.lock().expect("no panic") {
            _ = pair[side as usize].shutdown(Shutdown::Both);
        }
    }
}

impl Shared {
    fn copy(&self, mut from: &TcpStream, mut to: &TcpStream) {
        _ = to.set_nodelay(true);
        _ = io::copy(&mut from, &mut to);
        if !self.is_lagging.load(SeqCst) {
            _ = to.shutdown(Shutdown::Write);
        }
    }
}
