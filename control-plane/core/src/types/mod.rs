//! The data that events carry and the state holds, with the checks that need nothing else.

pub(crate) mod actor;
pub(crate) mod approvals;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod databases;
pub(crate) mod federation;
pub(crate) mod fleet;
pub(crate) mod gate;
pub(crate) mod hash;
pub(crate) mod identity;
pub(crate) mod key_rotation;
pub(crate) mod monitoring;
pub(crate) mod notifications;
pub(crate) mod refusal;
pub(crate) mod restore;
pub(crate) mod reviews;
pub(crate) mod text;
