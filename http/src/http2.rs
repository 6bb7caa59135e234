//! HTTP/2 with the crate h2.

mod framer;
mod inflow;
mod io;
pub(crate) mod limits;
mod responder;
pub(crate) mod rewrite;
mod server;

pub(crate) use self::{
    framer::{Http2, NAME},
    inflow::{Inflow, Inflows},
    io::{Intake, Io, Side, broken, room},
    limits::Limits,
    responder::Responder,
    server::serve,
};
