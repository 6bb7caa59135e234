//! Holds requests back until those of closed connections have ended.
//!
//! A client that dies leaves changes behind, some under way and some unread in its socket. Its successor does not know of them, so they
//! must not take effect after the successor's. A connection that is closed waits only for those that were closed before it, so there is
//! no cycle.

use std::os::fd::OwnedFd;
use std::sync::Mutex;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::watch;

/// A connection has work for as long as one of these exists. Its reader holds one, and so does each change that is under way.
pub type Work = watch::Receiver<()>;

/// Names a connection, and tells when its [`Work`] has ended.
pub type Connection = watch::Sender<()>;

/// The connections of one server that have work.
#[derive(Default)]
pub struct Orphans(Mutex<Lists>);

#[derive(Default)]
struct Lists {
    /// The oldest is the first. Each has a duplicate of its socket, because a reader that waits for memory does not notice a hang-up.
    open: Vec<(Connection, Option<OwnedFd>)>,
    /// In the order in which they were found closed.
    closed: Vec<Connection>,
}

impl Lists {
    fn close(&mut self, connection: &Connection) {
        if let Some(at) = self.open.iter().position(|(other, _)| other.same_channel(connection)) {
            self.closed.retain(|other| !other.is_closed());
            self.closed.push(self.open.remove(at).0);
        }
    }

    /// Asks the kernel, which knows of a hang-up before the next client can have sent anything.
    fn notice_hang_ups(&mut self) {
        let sockets = || self.open.iter().filter_map(|(connection, socket)| Some((connection, socket.as_ref()?)));
        let mut asked: Vec<_> = sockets().map(|(_, socket)| PollFd::new(socket, PollFlags::RDHUP)).collect();
        if rustix::io::retry_on_intr(|| poll(&mut asked, Some(&Timespec::default()))).is_ok_and(|ready| ready > 0) {
            let gone = sockets().zip(&asked).filter(|(_, answer)| !answer.revents().is_empty());
            let gone: Vec<_> = gone.map(|((connection, _), _)| connection.clone()).collect();
            gone.iter().for_each(|connection| self.close(connection));
        }
    }
}

impl Orphans {
    /// Adds a connection, whose reader gets the result.
    pub fn enter(&self, socket: Option<OwnedFd>) -> Reader<'_> {
        let (connection, work) = watch::channel(());
        self.0.lock().unwrap().open.push((connection.clone(), socket));
        Reader { orphans: self, connection, work }
    }

    /// Returns true if others may be waiting for this connection.
    pub fn has(&self, connection: &Connection) -> bool {
        !connection.is_closed() && self.0.lock().unwrap().closed.iter().any(|other| other.same_channel(connection))
    }
}

/// A connection from which requests may still come. It counts as closed when this is dropped, if not earlier.
pub struct Reader<'a> {
    orphans: &'a Orphans,
    pub connection: Connection,
    pub work: Work,
}

impl Reader<'_> {
    /// Waits until a request that has just been read may run.
    pub async fn turn(&self) {
        let earlier: Vec<_> = {
            let mut lists = self.orphans.0.lock().unwrap();
            if lists.open.iter().any(|(other, _)| !other.same_channel(&self.connection)) {
                lists.notice_hang_ups();
            }
            lists.closed.retain(|other| !other.is_closed());
            lists.closed.iter().take_while(|other| !other.same_channel(&self.connection)).cloned().collect()
        };
        for connection in earlier {
            connection.closed().await;
        }
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        self.orphans.0.lock().unwrap().close(&self.connection);
    }
}
