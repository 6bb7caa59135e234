//! A TCP proxy that treats side connections differently from main ones.

use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};

/// A read of up to this many bytes is only a server's frame that keeps a side connection alive, perhaps inside TLS.
const KEEP_ALIVE_LEN: usize = 48;

/// For how many milliseconds each read of up to 64 KiB waits on its way to the server, and to the client.
#[derive(Debug, Clone, Copy, Default)]
pub struct Delay {
    pub up: u64,
    pub down: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Delays {
    pub main: Delay,
    pub side: Delay,
    /// Every third side connection waits so many milliseconds longer.
    pub lag: u64,
}

pub struct Proxy {
    pub port: u16,
    /// The port that main connections lead to, and the same for side connections.
    pub mains_to: AtomicU16,
    pub sides_to: AtomicU16,
    /// Unless it is 0, two of three side connections lead to this port instead, as behind a load balancer.
    pub others_to: AtomicU16,
    /// How many side connections have come.
    pub sides: AtomicUsize,
    /// The bytes that main connections have passed, and the same for side connections.
    pub on_main: AtomicUsize,
    pub on_sides: AtomicUsize,
    pub delays: Mutex<Delays>,
    /// While this is true, side connections pass nothing but keep-alives.
    pub holds: watch::Sender<bool>,
    /// That applies only to the side connections that come from this one on, counted from 0.
    pub holds_from: AtomicUsize,
    /// How many directions of them have bytes that are held.
    pub held: AtomicUsize,
    /// Side connections with lower numbers drop all that they read, and count the bytes in `swallowed`.
    pub swallows_below: AtomicUsize,
    pub swallowed: AtomicUsize,
    /// While this is true, the server's offers say that it repeats no frames, as those of release 0.1.5 do.
    pub hides_repeats: AtomicBool,
    /// Closes all side connections, and the same for main connections.
    pub cut: Notify,
    pub cut_mains: Notify,
    /// Closes one side connection for each `notify_one`.
    pub cut_one: Notify,
    closes: Notify,
}

impl Proxy {
    pub async fn start(to: u16) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Arc::new(Self {
            port: listener.local_addr().unwrap().port(),
            mains_to: to.into(),
            sides_to: to.into(),
            others_to: 0.into(),
            sides: 0.into(),
            on_main: 0.into(),
            on_sides: 0.into(),
            delays: Mutex::default(),
            holds: watch::Sender::new(false),
            holds_from: 0.into(),
            held: 0.into(),
            swallows_below: 0.into(),
            swallowed: 0.into(),
            hides_repeats: false.into(),
            cut: Notify::new(),
            cut_mains: Notify::new(),
            cut_one: Notify::new(),
            closes: Notify::new(),
        });
        let own = proxy.clone();
        tokio::spawn(async move {
            loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    () = own.closes.notified() => return,
                };
                // Some cases run out of descriptors on purpose.
                if let Ok((client, _)) = accepted {
                    tokio::spawn(own.clone().serve(client));
                }
            }
        });
        proxy
    }

    /// Accepts no more connections.
    pub fn close(&self) {
        self.closes.notify_one();
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream) -> std::io::Result<()> {
        let cut = self.cut.notified();
        let cut_mains = self.cut_mains.notified();

        let mut first = [0; 4];
        client.read_exact(&mut first).await?;
        let is_side = first == *b"UCRS";
        let side = is_side.then(|| self.sides.fetch_add(1, SeqCst));
        let port = match side {
            Some(number) if number % 3 < 2 && self.others_to.load(SeqCst) > 0 => &self.others_to,
            Some(_) => &self.sides_to,
            None => &self.mains_to,
        };
        let mut server = TcpStream::connect(("127.0.0.1", port.load(SeqCst))).await?;
        server.set_nodelay(true)?;
        client.set_nodelay(true)?;
        server.write_all(&first).await?;

        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let up = self.copy(from_client, to_server, side, |delay| delay.up);
        let down = self.copy(from_server, to_client, side, |delay| delay.down);
        let both = async { tokio::try_join!(up, down) };
        tokio::select! {
            copied = both => copied.map(drop),
            () = cut, if is_side => Ok(()),
            () = self.cut_one.notified(), if is_side => Ok(()),
            () = cut_mains, if !is_side => Ok(()),
        }
    }

    async fn copy(
        &self,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        side: Option<usize>,
        direction: fn(Delay) -> u64,
    ) -> std::io::Result<()> {
        let is_side = side.is_some();
        let mut buffer = vec![0; 64 << 10];
        while let len @ 1.. = from.read(&mut buffer).await? {
            if !is_side && self.hides_repeats.load(SeqCst) {
                hide_repeats(&mut buffer[..len]);
            }
            if side.is_some_and(|number| number < self.swallows_below.load(SeqCst)) {
                self.swallowed.fetch_add(len, SeqCst);
                continue;
            }
            if side >= Some(self.holds_from.load(SeqCst)) && len > KEEP_ALIVE_LEN && *self.holds.borrow() {
                self.held.fetch_add(1, SeqCst);
                _ = self.holds.subscribe().wait_for(|holds| !holds).await;
                self.held.fetch_sub(1, SeqCst);
            }
            let passed = if is_side { &self.on_sides } else { &self.on_main };
            passed.fetch_add(len, SeqCst);

            let delays = *self.delays.lock().unwrap();
            let lag = if side.is_some_and(|number| number % 3 == 1) { delays.lag } else { 0 };
            let millis = lag + direction(if is_side { delays.side } else { delays.main });
            if millis > 0 {
                tokio::time::sleep(Duration::from_millis(millis)).await;
            }
            to.write_all(&buffer[..len]).await?;
        }
        Ok(())
    }
}

/// Clears the field 5 that follows the token of an offer.
fn hide_repeats(bytes: &mut [u8]) {
    let is_offer = |it: &[u8]| matches!(it, [0x22, 16, .., 0x28, 1]);
    if let Some(at) = bytes.windows(20).position(is_offer) {
        bytes[at + 19] = 0;
    }
}
