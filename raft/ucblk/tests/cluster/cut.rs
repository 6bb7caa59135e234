//! In a node's process: fails its calls to other nodes while the file `cut` names either side, or both with a space between them.

use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use ucrpc::raw::client::RawCall;
use ucrpc::{ChannelBuilder, ClientInterceptor, Status};

static CUT: LazyLock<Mutex<String>> = LazyLock::new(|| {
    std::thread::spawn(|| {
        loop {
            *CUT.lock().unwrap() = std::fs::read_to_string("cut").unwrap_or_default();
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    Mutex::default()
});

struct Link([String; 2]);

impl ClientInterceptor for Link {
    fn request(&self, _: &mut RawCall) -> Result<(), Status> {
        if CUT.lock().unwrap().split(' ').all(|side| self.0.iter().any(|end| end == side)) {
            Err(Status::unavailable("the test has cut this link"))
        } else {
            Ok(())
        }
    }
}

pub fn adjust(address: &str, channel: ChannelBuilder) -> ChannelBuilder {
    channel.interceptor(Link([address.to_owned(), std::env::var("UCBLK_TEST_NODE").unwrap()]))
}
