//! The contract, case by case; one file per theme.

mod batches;
mod bytes;
mod cancel;
mod close;
mod flow;
mod foreign;
mod limits;
mod lists;
mod many;
mod order;
mod pipe;
mod places;
mod planner;
mod remapped;
mod sizes;
mod soak;
mod stall;
mod tls;
mod verbs;
mod wire;

use crate::bed::Bed;

/// Which backends a case is for.
#[derive(Debug, Clone, Copy)]
pub enum On {
    All,
    /// TCP and Unix sockets. The case writes the protocol's bytes itself, or uses another frame format.
    Streams,
    /// All backends except `mem`.
    Sockets,
    /// UCX over any lane.
    Ucx,
    /// UCX over RDMA devices.
    Verbs,
    /// The same, but the case reads the device's counters.
    CountedVerbs,
    /// All others. The case needs a short time for the detector, which a guest cannot keep.
    NoVerbs,
    /// Those that begin on TCP and move to shared memory or UCX.
    Upgrades,
}

/// One promise of the transport.
#[derive(Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    pub on: On,
    /// Whether the case also runs on the `auto` backends, which negotiate the transport.
    pub on_auto: bool,
    pub run: fn(&Bed),
}

impl Case {
    const fn all(name: &'static str, run: fn(&Bed)) -> Self {
        Self { name, on: On::All, on_auto: false, run }
    }

    const fn on(name: &'static str, on: On, run: fn(&Bed)) -> Self {
        Self { name, on, on_auto: false, run }
    }

    const fn and_auto(self) -> Self {
        Self { on_auto: true, ..self }
    }
}

pub fn all() -> impl Iterator<Item = &'static Case> {
    let themes = [
        sizes::CASES,
        order::CASES,
        batches::CASES,
        lists::CASES,
        flow::CASES,
        planner::CASES,
        close::CASES,
        bytes::CASES,
        cancel::CASES,
        limits::CASES,
        wire::CASES,
        foreign::CASES,
        pipe::CASES,
        stall::CASES,
        places::CASES,
        many::CASES,
        tls::CASES,
        verbs::CASES,
        remapped::CASES,
        soak::CASES,
    ];
    themes.into_iter().flatten()
}

/// Whether the backend `tls` runs a case. It has the themes that depend on how bytes pass the socket.
pub fn is_for_tls(case: &Case) -> bool {
    let themes = [
        sizes::CASES,
        order::CASES,
        lists::CASES,
        flow::CASES,
        planner::CASES,
        close::CASES,
        bytes::CASES,
        cancel::CASES,
        foreign::CASES,
    ];
    themes.into_iter().flatten().any(|other| other.name == case.name)
}
