//! The limit for the extra flows of a process, which are those beyond the first side connection of each main one.

/// So many connections may have extra flows, and so [early frames](super::Early). With more, the main ones alone fill a card.
const MAX_CONNECTIONS: usize = 32;

pub struct Places {
    free: usize,
    connections: usize,
}

impl Places {
    /// The default, and the most.
    pub const MAX: usize = 256;

    pub fn new(max: usize) -> Self {
        Self { free: max.min(Self::MAX), connections: 0 }
    }

    /// Takes a place for a connection that has so many. It gets none unless more than that are free, so some remain for others.
    pub fn take(&mut self, held: usize) -> bool {
        if self.free <= held || (held == 0 && self.connections == MAX_CONNECTIONS) {
            return false;
        }
        self.free -= 1;
        self.connections += usize::from(held == 0);
        true
    }

    /// Returns one place of a connection that has so many.
    pub fn give_back(&mut self, held: usize) {
        self.free += 1;
        self.connections -= usize::from(held == 1);
    }
}
