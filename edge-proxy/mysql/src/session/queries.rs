//! Splits a query into statements, which the session then decides, records and sends one at a time.
//!
//! A statement can change how the next one is read, so each is split off only after the previous one has finished (E1). As on
//! the server, an error ends the query, and the earlier statements keep their effects.

use bytes::Bytes;
use writ_mysql::{NameScope, ServerVersion, split_first_statement};

use super::{RequestForm, StatementRequest};
use crate::wire::reply::{ERROR_HEADER, announce_more_results};

/// The part of the current query that has not started.
#[derive(Debug)]
pub(super) struct QuerySplitter {
    /// True if the client has asked for several statements in a query. Without that, a second one may be an SQL injection.
    pub(super) is_enabled: bool,
    rest: Bytes,
}

impl QuerySplitter {
    pub(super) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, rest: Bytes::new() }
    }

    /// Returns the first statement of a new query, and keeps the others.
    pub(super) fn start(
        &mut self,
        query: &[u8],
        version: ServerVersion,
        names: &NameScope,
    ) -> StatementRequest {
        let mut text = query;
        if self.is_enabled
            && let (first, rest @ [_, ..]) = split_first_statement(query, version, names)
        {
            text = first;
            self.rest = Bytes::copy_from_slice(rest);
        }
        StatementRequest::new(text.into(), RequestForm::Query)
    }

    /// Returns the next statement of the current query, if it has one.
    pub(super) fn next_statement(
        &mut self,
        version: ServerVersion,
        names: &NameScope,
    ) -> Option<StatementRequest> {
        if !self.has_more() {
            return None;
        }

        let (text, rest) = split_first_statement(&self.rest, version, names);
        let mut request = StatementRequest::new(text.into(), RequestForm::Query);
        request.follows_other_statements = true;
        self.rest = self.rest.slice_ref(rest);
        Some(request)
    }

    pub(super) fn has_more(&self) -> bool {
        !self.rest.is_empty()
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.rest.len()
    }

    /// Ends the query, because a statement has failed.
    pub(super) fn discard_rest(&mut self) {
        self.rest = Bytes::new();
    }

    /// Adapts the last packet of a statement's reply to the statements that follow.
    pub(super) fn finish_reply(&mut self, last_packet: &mut [u8]) {
        if last_packet.first() == Some(&ERROR_HEADER) {
            self.discard_rest();
        } else if self.has_more() {
            announce_more_results(last_packet);
        }
    }
}
