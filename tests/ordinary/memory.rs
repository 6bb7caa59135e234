//! Programs that keep the data that they receive.

use crate::case::{Case, cases};

pub const CASES: &[Case] = cases![];
