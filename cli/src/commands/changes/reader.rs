//! Reads changes and their rows through an edge, in a session of the logged-in principal.

use tokio_postgres::SimpleQueryRow;
use writ_model::row_images::{Change, ChangeFilter, ChangedRow, RowImageCall};
use writ_node::peer::PeerRole;

use crate::args::{ChangeSearch, ChangeSelection, ChangedDatabase};
use crate::edge_route::{edge_target, find_fastest_main_port};
use crate::failure::{Result, decode_error};
use crate::pg_client::{self, PgTarget};
use crate::settings::ClientSettings;

/// A session that reads the changes of one database.
pub(super) struct ChangeReader {
    pub(super) target: PgTarget,
    client: tokio_postgres::Client,
}

impl ChangeSelection {
    pub(super) fn to_filter(&self) -> ChangeFilter {
        ChangeFilter {
            changes: self.changes.clone(),
            delegation: self.delegation.clone(),
            session: self.session.clone(),
            ..ChangeFilter::default()
        }
    }
}

impl ChangeSearch {
    pub(super) fn to_filter(&self) -> ChangeFilter {
        ChangeFilter {
            principal: self.by.clone(),
            table: self.table.clone(),
            row: self.row.iter().cloned().collect(),
            ..self.selection.to_filter()
        }
    }
}

impl ChangeReader {
    pub(super) async fn connect(
        settings: &ClientSettings,
        target: &ChangedDatabase,
    ) -> Result<Self> {
        let edge = match &target.edge {
            Some(edge) => edge.clone(),
            None => find_fastest_main_port(settings, &target.database).await?,
        };
        let login = crate::token_exchange::for_database(settings, &target.database).await?;
        let target = edge_target(settings, &edge, &login)?;

        let client = pg_client::connect(&target, PeerRole::Edge).await?;
        Ok(Self { target, client })
    }

    /// Returns the changes that match `filter`, the newest first.
    pub(super) async fn changes(&self, filter: &ChangeFilter) -> Result<Vec<Change>> {
        // Only the rows tell which changes have touched a value.
        let mut filter = filter.clone();
        if !filter.row.is_empty() {
            let rows = self.rows(ChangeFilter { changes_max: None, ..filter.clone() }).await?;
            if rows.is_empty() {
                return Ok(Vec::new());
            }
            filter.changes = rows.iter().map(|row| row.change).collect();
            filter.row.clear();
        }

        let mut changes = Vec::new();
        for row in self.call(RowImageCall::Changes(filter)).await? {
            Change::add_result_row(&mut changes, &|name| field(&row, name))
                .map_err(decode_error)?;
        }
        Ok(changes)
    }

    /// Returns the changed rows of the table that `filter` names, the oldest first.
    pub(super) async fn rows(&self, filter: ChangeFilter) -> Result<Vec<ChangedRow>> {
        let mut rows = Vec::new();
        for row in self.call(RowImageCall::ChangedRows(filter)).await? {
            rows.push(
                ChangedRow::from_result_row(&|name| field(&row, name)).map_err(decode_error)?,
            );
        }
        Ok(rows)
    }

    async fn call(&self, call: RowImageCall) -> Result<Vec<SimpleQueryRow>> {
        pg_client::query_rows(&self.client, &call.to_sql()).await
    }
}

pub(super) fn field<'r>(row: &'r SimpleQueryRow, name: &str) -> Option<&'r str> {
    row.try_get(name).ok().flatten()
}
