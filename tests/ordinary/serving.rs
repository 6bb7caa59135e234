//! Servers under bursts, slow readers and restarts.

use crate::case::{Case, cases};

pub const CASES: &[Case] = cases![];
