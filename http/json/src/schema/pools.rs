//! Finds the tables for a pool, and keeps them between conversions.

use std::{
    cell::OnceCell,
    collections::VecDeque,
    sync::{Arc, PoisonError, RwLock},
};

use prost_reflect::DescriptorPool;

use super::{Message, Schema};

/// The most pools whose tables a process keeps. A server has one pool for each service. Nothing tells us when the owner of a pool
/// drops it, so a process that keeps making servers would grow without this limit.
const MAX_KEPT: usize = 256;

/// The tables in the order in which they were made.
static KEPT: RwLock<VecDeque<Arc<Schema>>> = RwLock::new(VecDeque::new());

/// Returns the tables for `pool`. Pools compare by address, and changing a pool that the tables refer to gives it a new one.
pub(crate) fn schema_of(pool: &DescriptorPool) -> Arc<Schema> {
    let find = |kept: &VecDeque<Arc<Schema>>| kept.iter().rfind(|schema| schema.pool == *pool).cloned();
    let known = find(&KEPT.read().unwrap_or_else(PoisonError::into_inner));
    known.unwrap_or_else(|| {
        let schema = Arc::new(Schema::new(pool));
        let mut kept = KEPT.write().unwrap_or_else(PoisonError::into_inner);
        find(&kept).unwrap_or_else(|| {
            if kept.len() == MAX_KEPT {
                kept.pop_front();
            }
            kept.push_back(schema.clone());
            schema
        })
    })
}

/// The other pools from which an `Any` may have its type. It holds their tables for the time of one conversion.
pub(crate) struct Others<'a> {
    pools: &'a [DescriptorPool],
    schemas: OnceCell<Vec<OnceCell<Arc<Schema>>>>,
}

impl<'a> Others<'a> {
    pub(crate) fn new(pools: &'a [DescriptorPool]) -> Self {
        Self { pools, schemas: OnceCell::new() }
    }

    /// Finds the type that the URL in an `Any` names. `home` is the schema of the `Any` itself, and is searched first.
    pub(crate) fn find(&'a self, url: &str, home: &'a Schema) -> Option<(&'a Schema, &'a Message)> {
        let name = type_name(url);
        if let Some(descriptor) = home.pool.get_message_by_name(name) {
            return Some((home, home.described_by(&descriptor)));
        }
        let schemas = self.schemas.get_or_init(|| vec![OnceCell::new(); self.pools.len()]);
        self.pools.iter().zip(schemas).find_map(|(pool, schema)| {
            let descriptor = pool.get_message_by_name(name)?;
            let schema = &**schema.get_or_init(|| schema_of(pool));
            Some((schema, schema.described_by(&descriptor)))
        })
    }
}

/// The full name of the type that the URL in an `Any` names.
pub(crate) fn type_name(url: &str) -> &str {
    url.rsplit_once('/').map_or(url, |(_, name)| name)
}
