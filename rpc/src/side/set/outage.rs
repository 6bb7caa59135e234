//! Side connections wait through an outage as their main connection does. Its task decides for them, after each review.

use ucrpc_transport::__private::outage::{self, Cause};

use super::{Sides, State};

impl Sides {
    /// Passes the patience on. One that is cut off takes no more frames, because the main connection may work.
    pub(super) fn review_outages(&self, state: &mut State) {
        let patience = outage::patience(&self.main);
        for side in &mut state.sides {
            outage::set_patience(&side.connection.sender(), patience);
            if outage::cause(&side.connection.sender()).is_some() {
                side.stop(&mut state.unsent);
            }
        }
    }

    pub(crate) fn outage(&self) -> Option<Cause> {
        self.state.lock().as_ref()?.sides.iter().find_map(|side| outage::cause(&side.connection.sender()))
    }

    pub(crate) fn give_up(&self) {
        self.state
            .lock()
            .iter()
            .flat_map(|state| &state.sides)
            .for_each(|side| outage::give_up(&side.connection.sender()));
    }
}
