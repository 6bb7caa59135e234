//! Serves brpc's protocol on a connection.
//!
//! A `session` reads the connection's frames, finds their `methods`, and hands each request to the server. `tasks` has the calls that have not
//! ended at once, and `replies` frames their responses. `arrivals` reads ahead on a server that has fallen behind.

mod arrivals;
mod brpc_codes;
mod by_id;
mod methods;
mod on_demand;
mod one_at_a_time;
mod replies;
mod session;
mod tasks;

pub(super) use self::on_demand::OnDemand;
pub(super) use self::session::serve;
