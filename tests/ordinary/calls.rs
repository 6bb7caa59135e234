//! Callers that drop calls, let them expire, or rely on their order.

use crate::case::{Case, cases};

pub const CASES: &[Case] = cases![];
