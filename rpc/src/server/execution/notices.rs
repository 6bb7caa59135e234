//! Warnings about handlers, for each method at most once in a second.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ucrpc_transport::__private::Mutex;

use crate::server::method_id::MethodRef;
use crate::service::MethodId;

const PAUSE: Duration = Duration::from_secs(1);

/// When a method was last mentioned, and how many warnings were left out since.
type Last = (Instant, u64);

/// The methods that were mentioned, by service and id.
#[derive(Default)]
pub(in crate::server) struct Notices(Mutex<HashMap<(&'static str, MethodId), Last>>);

impl Notices {
    /// Whether to warn now. If so, returns how many warnings were left out.
    pub(in crate::server) fn due(&self, called: MethodRef) -> Option<u64> {
        let now = Instant::now();
        let mut all = self.0.lock();
        let key = (called.service.name, called.method);
        match all.get_mut(&key) {
            Some((at, left_out)) if now - *at < PAUSE => {
                *left_out += 1;
                None
            }
            _ => all.insert(key, (now, 0)).map_or(Some(0), |(_, left_out)| Some(left_out)),
        }
    }
}
