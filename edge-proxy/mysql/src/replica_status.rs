//! Keeps only the state and the lag in the result of `SHOW REPLICA STATUS` (E3).
//!
//! Its error texts can quote rows, and its log positions measure the size of each change.

use std::borrow::Cow;

use crate::wire::packet::{FieldReader, put_counted};
use crate::wire::reply::{ColumnDefinition, ReplyPart};

/// The value of a text row that stands for NULL.
const NULL_VALUE: u8 = 0xfb;

/// The columns that keep their values, under their old and their new names.
#[rustfmt::skip]
const SHOWN_COLUMNS: &[&str] = &[
    "Seconds_Behind_Master", "Seconds_Behind_Source", "SQL_Delay", "SQL_Remaining_Delay",
    "Slave_IO_Running", "Replica_IO_Running", "Slave_SQL_Running", "Replica_SQL_Running",
    "Master_Host", "Source_Host", "Master_Port", "Source_Port", "Master_Server_Id", "Source_Server_Id",
    "Last_Errno", "Last_IO_Errno", "Last_SQL_Errno", "Channel_Name", "Connection_name",
];

/// Replaces all other values of one reply with NULL.
#[derive(Debug, Default)]
pub(crate) struct ReplicaStatusFilter {
    are_shown: Vec<bool>,
}

impl ReplicaStatusFilter {
    /// Filters one packet of a reply with text rows. Returns `None` if it is malformed.
    pub(crate) fn filter_packet(
        &mut self,
        part: ReplyPart,
        payload: &mut Cow<'_, [u8]>,
    ) -> Option<()> {
        match part {
            ReplyPart::ColumnCount => self.are_shown.clear(),
            ReplyPart::Column => {
                let name = ColumnDefinition::parse(payload)?.name;
                self.are_shown.push(SHOWN_COLUMNS.iter().any(|shown| shown.as_bytes() == name));
            }
            ReplyPart::Row => *payload = Cow::Owned(self.filter_row(payload)?),
            ReplyPart::End { .. }
            | ReplyPart::Error
            | ReplyPart::Metadata
            | ReplyPart::Prepared { .. } => {}
        }
        Some(())
    }

    fn filter_row(&self, row: &[u8]) -> Option<Vec<u8>> {
        let mut fields = FieldReader(row);
        let mut filtered = Vec::new();
        for is_shown in &self.are_shown {
            match fields.text_value()? {
                Some(value) if *is_shown => put_counted(&mut filtered, value),
                Some(_) | None => filtered.push(NULL_VALUE),
            }
        }
        Some(filtered)
    }
}
