//! Changes the cable of a process on the card. `tests/card/cables.h` says what each state means.

use testkit::child::Peer;

pub enum Cable {
    Working = 0,
    Unplugged = 1,
    SendsWait = 2,
    LateReads = 3,
    LateSends = 4,
}

impl Cable {
    pub fn set(self, process: &Peer) {
        self.set_in(process.pid());
    }

    /// Changes the cable of this process.
    pub fn set_here(self) {
        self.set_in(std::process::id());
    }

    fn set_in(self, process: u32) {
        let file = format!("/proc/{process}/card_unplugged");
        std::fs::write(file, (self as u8).to_string()).expect("the card has this file");
    }
}
