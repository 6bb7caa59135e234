//! Handlers that work or block, and processes that pause.

use crate::case::{Case, cases};

pub const CASES: &[Case] = cases![];
