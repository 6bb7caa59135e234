//! HTTP/2 with the crate h2.
//!
//! Without hyper, one task on a server's dispatcher runs all calls of a connection, and sees at once when a stream is reset. Small
//! messages of a stream share HTTP/2 frames, because a frame for each would cost far more CPU time.

mod arrivals;
mod framer;
mod inflow;
mod io;
pub(crate) mod limits;
mod responder;
pub(crate) mod rewrite;
mod server;

pub(crate) use self::{
    arrivals::Arrivals,
    framer::{Http2, NAME},
    inflow::{Inflow, Inflows},
    io::{Intake, Io, Side, broken, room},
    limits::Limits,
    responder::Responder,
    server::serve,
};
