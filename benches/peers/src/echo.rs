//! What the echo programs of all libraries have in common.

use std::time::Duration;

use tokio::sync::Mutex;

/// The timeout of a usual call.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// Its metadata.
pub(crate) const TENANT: &str = "acme-prod";
pub(crate) const REQUEST_ID: &str = "0123456789abcdef";

/// A client that gets its payload back. Clones share a connection.
pub(crate) trait Echo: Clone + 'static {
    /// Returns the length of the response.
    fn echo(&mut self, payload: bytes::Bytes) -> impl Future<Output = usize>;
}

/// What the handler of a usual call does.
pub(crate) async fn count_call(tenant: &str) {
    static CALLS: Mutex<u64> = Mutex::const_new(0);
    assert!(!tenant.is_empty());
    *CALLS.lock().await += 1;
}
