//! Accounts for the memory and the spill space that queries use.

pub(crate) mod file_remover;
pub mod memory_pool;
pub mod resident_memory;
pub mod resource_ledger;
pub mod spill;
