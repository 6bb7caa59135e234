//! Shared memory between two processes of one host, without UCX.
//!
//! Nothing here waits, starts a thread or owns an epoll set. The driver watches the descriptors.
//!
//! - Each side writes only its own memory, which the other side can only read (`segment`, `words`). So a process that dies
//!   or misbehaves damages only what it sends.
//! - Small frames go through a ring (`ring`). Large ones lie in buffers, which are reused (`pool`, `filling`, `loans`). Bytes
//!   that the application has put into shared memory are read where they are (`constant`).
//! - Without a descriptor or a mapping for a buffer, its bytes go through the socket (`pieces`).
//! - A side that sleeps says so, and is woken through an event descriptor or the socket (`sleep`, `sides`).
//! - A Unix socket says who the peer is, carries descriptors, and reports the peer's death (`socket`).
//!
//! How a dispatcher uses a connection, both halves in each turn:
//!
//! ```
//! use std::os::unix::net::UnixStream;
//! use ucrpc_transport::{__private::shm::{Opening, Push, Terms}, Frame};
//!
//! let terms = Terms { memory: 16 << 20, other_users: false, bells: true };
//! let (ours, theirs) = UnixStream::pair()?;
//! let (mut ours, mut theirs) = (Opening::new(ours.into(), terms)?, Opening::new(theirs.into(), terms)?);
//! ours.show()?;
//! # theirs.show()?;
//! let answer = ours.answer()?.expect("else wait for an edge");
//! let (mut writer, mut reader) = ours.finish(answer)?;
//! # let answer = theirs.answer()?.expect("it has said hello");
//! # let (mut peer_writer, mut peer_reader) = theirs.finish(answer)?;
//!
//! // Send while there is room, and then publish everything at once.
//! let frame = Frame::new("head", vec![7; 100_000]);
//! assert!(matches!(writer.push(b"header", &frame)?, Push::Done));
//! writer.publish();
//! # let received = peer_reader.receive()?.expect("it was published");
//! # peer_writer.push(&received.header().to_vec(), &Frame::new(received.head.into_bytes(), received.body.into_bytes()))?;
//! # peer_writer.publish();
//!
//! // Receive until nothing is left or the turn's budget is spent.
//! while let Some(received) = reader.receive()? {
//!     assert_eq!((received.header(), received.head.len(), received.body.len()), (&b"header"[..], 4, 100_000));
//!     // Here belong the checks of the lengths. Only then are the bytes lent or copied.
//!     assert_eq!(received.body.into_bytes(), vec![7; 100_000]);
//! }
//!
//! // Before sleeping. If it is false, there is work.
//! if reader.arm(&mut writer, None)? {
//!     // epoll_wait; after an edge of the socket: `reader.listen()`.
//!     reader.disarm();
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod channel;
mod constant;
mod copy;
mod filling;
mod loans;
mod note;
mod open;
mod pieces;
mod pool;
mod record;
mod ring;
mod segment;
mod sides;
mod sleep;
mod socket;
mod supply;
mod words;
mod writer;

#[cfg(test)]
mod models;
#[cfg(all(test, not(loom)))]
mod tests;

pub use channel::{Payload, Reader, Received};
pub use constant::SharedBuf;
pub use loans::Shared;
pub use open::{Answer, Opening, Terms};
pub(crate) use pieces::check_notes;
pub(crate) use record::INLINE;
pub use record::MAX_HEADER;
pub use socket::Peer;
pub(crate) use supply::descriptors;
pub use supply::{Supply, largest};
pub use writer::{Push, Writer};

/// Bytes of the ring of one direction. A larger one makes 64 calls of 64 bytes at most a tenth faster.
const RING: usize = 64 << 10;
