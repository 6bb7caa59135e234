//! What a server has done since its start, and in the last seconds.
//!
//! Calls only count. A task in the background copies the counters now and then, and readers subtract an older copy.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ucrpc_transport::{__private::Mutex, Dispatcher, Observer};

use super::histogram::Histogram;
use super::latency::{ErrorCounts, Latencies, MethodLatency, subtract};
use crate::call::shutdown::Life;

/// What "recent" means.
const WINDOW: Duration = Duration::from_secs(10);

/// How often the counters are copied.
pub(in crate::server) const STEP: Duration = Duration::from_secs(2);

/// What a server has done in a span of time. Without [`measure_latency`](crate::server::ServerBuilder::measure_latency), it has only the
/// time and the clients.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Activity {
    /// How long the span is. It ends now.
    pub time: Duration,
    /// How long each of the [dispatchers](crate::server::Monitor::dispatchers) was [busy](Dispatcher::busy_time), for this server or others.
    pub busy: Vec<Duration>,
    /// How long requests waited for their dispatcher: from its last look before the one that found a request, to the start of the
    /// handler. It lacks the time in the network, and behind a full receive window.
    pub waits: Histogram,
    /// The methods of which calls have ended or streams have begun, by name. `_OTHER` stands for all that no service declares.
    pub methods: Vec<MethodLatency>,
    /// Calls that got no handler: because of a limit, an unknown method, wrong credentials, or because the server stops.
    pub refused: ErrorCounts,
    /// The open connections.
    pub clients: Vec<ClientActivity>,
}

/// What has passed over a connection in the span of an [`Activity`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClientActivity {
    /// The connection.
    pub connection: Observer,
    /// What [`name_clients`](crate::server::ServerBuilder::name_clients) calls the client.
    pub name: Option<Arc<str>>,
    /// Frames from the client. In brpc's protocol, a request is one frame.
    pub frames_received: u64,
    /// Bytes from the client.
    pub bytes_received: u64,
    /// Bytes to the client.
    pub bytes_sent: u64,
    /// No other connection of this server ever has this number.
    number: u64,
}

impl ClientActivity {
    fn counts(&mut self) -> [&mut u64; 3] {
        [&mut self.frames_received, &mut self.bytes_received, &mut self.bytes_sent]
    }
}

/// A copy of the counters. It keeps no connection's memory.
struct Sample {
    activity: Activity,
    clients: HashMap<u64, [u64; 3]>,
}

impl Sample {
    fn of(mut activity: Activity) -> Self {
        let clients = std::mem::take(&mut activity.clients).into_iter();
        Self { activity, clients: clients.map(|mut c| (c.number, c.counts().map(|count| *count))).collect() }
    }
}

impl Activity {
    /// The method with these names, if it had calls.
    pub fn method(&self, service: &str, method: &str) -> Option<&MethodLatency> {
        let at = self.methods.binary_search_by(|found| (found.service, found.method).cmp(&(service, method)));
        at.ok().map(|at| &self.methods[at])
    }

    /// A count of this span, per second.
    pub fn rate(&self, count: u64) -> f64 {
        count as f64 / self.time.as_secs_f64().max(1e-3)
    }

    fn subtract(&mut self, Sample { activity: earlier, clients }: &Sample) {
        self.time = self.time.saturating_sub(earlier.time);
        self.busy.iter_mut().zip(&earlier.busy).for_each(|(now, then)| *now = now.saturating_sub(*then));
        self.waits.subtract(&earlier.waits);
        subtract(&mut self.refused, &earlier.refused);
        self.methods.retain_mut(|now| {
            earlier.method(now.service, now.method).into_iter().for_each(|then| now.subtract(then));
            now.count() > 0 || now.first_messages.count() > 0
        });
        for client in &mut self.clients {
            let then = clients.get(&client.number).copied().unwrap_or_default();
            client.counts().into_iter().zip(then).for_each(|(now, then)| *now = now.saturating_sub(then));
        }
    }
}

/// The copies of a server's counters.
pub(crate) struct History {
    started: Instant,
    /// How long each dispatcher had been busy before.
    busy_before: Vec<Duration>,
    /// The oldest first.
    samples: Mutex<VecDeque<Arc<Sample>>>,
}

impl Default for History {
    fn default() -> Self {
        Self::new(&[])
    }
}

impl History {
    /// Begins now. From here on, the `measured` dispatchers measure their load.
    pub(in crate::server) fn new(measured: &[Dispatcher]) -> Self {
        measured.iter().for_each(Dispatcher::measure_load);
        let busy_before = measured.iter().filter_map(Dispatcher::busy_time).collect();
        Self { started: Instant::now(), busy_before, samples: Mutex::default() }
    }

    /// What the server has done since its start.
    pub(in crate::server) fn total(
        &self,
        dispatchers: &[Dispatcher],
        life: &Life,
        latencies: Option<&Latencies>,
    ) -> Activity {
        let Self { started, busy_before, .. } = self;
        // Dispatchers that were added later are measured if the first ones are.
        let later = busy_before.first().map(|_| &Duration::ZERO).into_iter().cycle();
        let busy = dispatchers.iter().filter_map(Dispatcher::busy_time).zip(busy_before.iter().chain(later));
        let busy = busy.map(|(now, before)| now.saturating_sub(*before)).collect();
        let clients = life.clients().into_iter().map(|client| {
            let stats = client.connection.stats();
            ClientActivity {
                connection: client.connection,
                name: client.name,
                frames_received: stats.frames_received,
                bytes_received: stats.bytes_received,
                bytes_sent: stats.bytes_sent,
                number: client.number,
            }
        });
        let mut all = Activity { time: started.elapsed(), busy, clients: clients.collect(), ..Activity::default() };
        if let Some(latencies) = latencies {
            all.waits = latencies.waits.snapshot();
            all.methods = latencies.used();
            all.refused = latencies.refused.snapshot();
        }
        all
    }

    pub(in crate::server) fn add(&self, activity: Activity) {
        let (now, sample) = (activity.time, Arc::new(Sample::of(activity)));
        let mut samples = self.samples.lock();
        samples.push_back(sample);
        while samples.get(1).is_some_and(|next| next.activity.time + WINDOW <= now) {
            samples.pop_front();
        }
    }

    /// Leaves what has happened since the newest copy that is old enough.
    pub(in crate::server) fn recent(&self, mut activity: Activity) -> Activity {
        let is_old = |sample: &&Arc<Sample>| sample.activity.time + WINDOW <= activity.time;
        let earlier = self.samples.lock().iter().rfind(is_old).cloned();
        if let Some(earlier) = earlier {
            activity.subtract(&earlier);
        }
        activity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recent_span_moves_on_and_few_copies_stay() {
        let history = History::new(&[]);
        // Busy for the first 20 s.
        let at = |s: u64| {
            let [time, busy] = [s, s.min(20)].map(Duration::from_secs);
            Activity { time, busy: vec![busy], ..Activity::default() }
        };
        let mut seen = Vec::new();
        for s in (2..=32).step_by(2) {
            history.add(at(s));
            let recent = history.recent(at(s + 1));
            seen.push((recent.time.as_secs(), recent.busy[0].as_secs()));
        }
        assert_eq!([seen[0], seen[7], seen[11], seen[15]], [(3, 3), (11, 11), (11, 6), (11, 0)]);
        assert_eq!(history.samples.lock().len(), 6);
    }
}
