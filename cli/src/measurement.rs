//! The options, orders and results of a measurement, which `perf`, `perf compare`, `press` and the diagrams share.

pub(crate) mod host;
mod options;
mod orders;
mod point;

pub(crate) use self::{
    options::{Mode, Protocol, Wait, address, dispatcher, size},
    orders::{Description, Load, Order},
    point::{Point, json, judge, round},
};
