//! Memory that UCX cannot register, and limits on locked memory.

use crate::case::{Case, cases};

pub const CASES: &[Case] = cases![];
