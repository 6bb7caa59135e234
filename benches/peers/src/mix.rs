//! The loads of real traffic: which calls a client makes, and when. benches/README.md has their table.

use std::{str::FromStr, time::Duration};

use fastrand::Rng;

use crate::work::{self, Job, LARGEST, Method};

/// The data in each direction of a quick call, and the least of a size with a heavy tail.
const SMALL: u32 = 64;

/// Where the heavy tail is cut off. One call in 512 reaches it.
const TAIL_END: u32 = 16 << 20;

/// A call with more data than this is heavy. One in 8 of those with a heavy tail is.
const LARGEST_QUICK: u32 = 4 << 10;

/// Calls a second among which some are slow. With handlers of 5 ms, one in 50 keeps a fifth of a core busy.
const RATE_WITH_SLOW: u32 = 2000;

/// Quick calls a second next to large transfers.
const RATE_WITH_TRANSFERS: u32 = 1000;

/// How rare a slow call is: rare enough to stay out of a p90, or out of a p99.
const FEW: u32 = 50;
const RARE: u32 = 1000;

/// One call to make.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) method: Method,
    request_bytes: u32,
    pub(crate) response_bytes: u32,
    compute_us: u32,
    block_us: u32,
}

impl Call {
    pub(crate) const QUICK: Self =
        Self { method: Method::Run, request_bytes: SMALL, response_bytes: SMALL, compute_us: 0, block_us: 0 };

    /// Returns true for a slow or large call. The percentiles leave those out, because they show how the others are delayed.
    pub(crate) fn is_heavy(self) -> bool {
        self.compute_us > 0 || self.block_us > 0 || self.request_bytes.max(self.response_bytes) > LARGEST_QUICK
    }

    pub(crate) fn job(self) -> Job {
        let Self { request_bytes, response_bytes, compute_us, block_us, .. } = self;
        Job { data: work::data(request_bytes), compute_us, block_us, response_bytes }
    }
}

/// Calls that arrive at random, whether or not the earlier ones have ended: an open loop.
#[derive(Clone, Copy)]
pub(crate) struct Arrivals {
    per_second: u32,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Quick,
    SomeSlow { one_in: u32, slow: Call },
    LongRequests,
    LongResponses,
}

impl Arrivals {
    /// Each call, and its distance from the one before. These are the same for every library and in every round.
    pub(crate) fn schedule(self) -> impl Iterator<Item = (Duration, Call)> {
        let mut random = Rng::with_seed(1);
        std::iter::repeat_with(move || {
            // Exponential distances make a Poisson process.
            let distance = -above_zero(&mut random).ln() / f64::from(self.per_second);
            let call = match self.kind {
                Kind::SomeSlow { one_in, slow } if random.u32(..one_in) == 0 => slow,
                Kind::Quick | Kind::SomeSlow { .. } => Call::QUICK,
                Kind::LongRequests => Call { request_bytes: heavy_tail(&mut random), ..Call::QUICK },
                Kind::LongResponses => Call { response_bytes: heavy_tail(&mut random), ..Call::QUICK },
            };
            (Duration::from_secs_f64(distance), call)
        })
    }
}

/// A number above 0 and up to 1.
fn above_zero(random: &mut Rng) -> f64 {
    1.0 - random.f64()
}

/// A size with a Pareto distribution of shape 1/2: four times the size is exceeded half as often.
fn heavy_tail(random: &mut Rng) -> u32 {
    (f64::from(SMALL) / above_zero(random).powi(2)).min(f64::from(TAIL_END)) as u32
}

/// Callers that each repeat one call as soon as it has ended: a closed loop.
#[derive(Clone, Copy)]
pub(crate) struct Callers {
    pub(crate) tasks: usize,
    pub(crate) in_each_task: usize,
    pub(crate) call: Call,
}

/// A load, which is written `NAME:NUMBER`.
#[derive(Clone, Copy)]
pub(crate) struct Mix {
    pub(crate) arrivals: Option<Arrivals>,
    pub(crate) callers: Option<Callers>,
}

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once(':').and_then(|(name, number)| Some((name, number.parse::<u32>().ok()?)));
        let Some((name, number @ 1..)) = parts else { return Err(format!("{text} is not NAME:NUMBER, from 1 on")) };
        let open = |per_second, kind| Self { arrivals: Some(Arrivals { per_second, kind }), callers: None };
        let some_slow = |one_in, slow| open(RATE_WITH_SLOW, Kind::SomeSlow { one_in, slow });
        let computes = Call { compute_us: number, ..Call::QUICK };
        let closed = |tasks, in_each_task| Self {
            arrivals: None,
            callers: Some(Callers { tasks, in_each_task, call: computes }),
        };
        let transfers = |call| Self {
            callers: Some(Callers { tasks: 4, in_each_task: 1, call }),
            ..open(RATE_WITH_TRANSFERS, Kind::Quick)
        };
        Ok(match name {
            "paced" => open(number, Kind::Quick),
            "slow" => some_slow(FEW, computes),
            "blocked" => some_slow(FEW, Call { block_us: number, ..Call::QUICK }),
            "rare" => some_slow(RARE, computes),
            "apart" => some_slow(FEW, Call { method: Method::RunApart, ..computes }),
            "put" => open(number, Kind::LongRequests),
            "get" => open(number, Kind::LongResponses),
            "compute" => closed(16, 1),
            "joined" => closed(1, 8),
            "upload" | "download" if number > LARGEST >> 20 => {
                return Err(format!("{text} has more than {} MiB", LARGEST >> 20));
            }
            "upload" => transfers(Call { request_bytes: number << 20, ..Call::QUICK }),
            "download" => transfers(Call { response_bytes: number << 20, ..Call::QUICK }),
            _ => return Err(format!("there is no load {name}: benches/README.md lists them")),
        })
    }
}
