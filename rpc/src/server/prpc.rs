//! Serves brpc's protocol on a connection.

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
