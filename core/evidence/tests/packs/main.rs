//! Packs of a small lake: what they say, and what is found when somebody changes them.

mod attacks;
mod documents;
mod format1;
mod known;
mod lake;
mod manifests;
mod pack;
mod random;
mod retired;
mod says;
mod servers;
mod sql;
mod words;
