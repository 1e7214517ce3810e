//! Accounts for the memory and the spill space that queries use.

pub(crate) mod file_remover;
pub(crate) mod memory_pool;
pub(crate) mod resident_memory;
pub(crate) mod resource_ledger;
pub(crate) mod spill;
