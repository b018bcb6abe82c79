//! Tests of whole commands and of the manual, and the data that all tests share.

mod commands;
mod docs;
pub(crate) mod fixtures;
pub(crate) mod golden;
