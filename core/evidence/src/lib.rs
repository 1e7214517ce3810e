//! What an auditor gets of a lake: records with the proof that none is missing, the tables that they ask for, each test with its SQL and its result, and a
//! report. All of it is made of the records alone, so it can be made again, and compared, without a server. Pure: records and checkpoints in, files out.

pub mod anchor;
pub mod checks;
pub mod derivations;
pub mod evidence;
mod fedramp;
mod fold;
pub mod framework;
pub mod leavers;
pub mod line;
pub mod moment;
mod oscal;
pub mod pack;
mod report;
pub mod sample;
pub mod seals;
pub mod setup;
pub mod tables;
pub mod text;
mod travel;
pub mod tree;
pub mod verify;

pub use anchor::Anchor;
pub use evidence::Evidence;
pub use fold::{Broken, DayValue};
pub use framework::Framework;
pub use moment::Moment;
pub use pack::{PackWriter, StoredRecord};
pub use seals::{Doubt, Seals};
pub use setup::{Limits, Setup};
pub use travel::Unproven;
