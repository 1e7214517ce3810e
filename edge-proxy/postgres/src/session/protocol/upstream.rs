//! Handles messages from the server. Replies are matched to forwarded messages, and passed on
//! unchanged unless they answer a message that the edge added.

use std::sync::Arc;

use writ_enforcement::{DiagnosticMessage, EndReason};
use writ_model::Timestamp;

use super::partial_frames::take;
use super::pending::PendingReply;
use super::replies::{CopyInState, TransactionStatus};
use crate::gate::Gate;
use crate::session::freshness::probe::Probe;
use crate::session::limits::approved_rows;
use crate::session::limits::indirect_data::shortened_error;
use crate::session::limits::metering::FrameAction;
use crate::session::masking::mask_notices::masks_as_data;
use crate::session::{REPLY_BYTES_MAX, Session, StepContext};
use crate::wire::frame::{self, FrameHeader, FrameScan, HEADER_BYTES};
use crate::wire::write::{self, DiagnosticFrame, ErrorPositions};

/// An encoded ParseComplete message.
const PARSE_COMPLETE: &[u8] = b"1\0\0\0\x04";

impl<G: Gate> Session<G> {
    /// Processes bytes from the server and returns the number consumed. Call it again with the
    /// remaining bytes when more arrive. Call [`Session::on_client`] afterwards, because a client
    /// message may have been waiting for these replies.
    pub fn on_upstream(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        // E3: the rows after a partly sent one may have been computed much later, so they get a check of their own.
        if self.frames.upstream_pass > 0
            && self.ddl_race.is_late()
            && let Some((rest, next @ [_, ..])) = input.split_at_checked(self.frames.upstream_pass)
        {
            let used = self.on_upstream(rest, cx);
            return if used < rest.len() { used } else { used + self.on_upstream(next, cx) };
        }
        if !input.is_empty() && self.frames.upstream_pass == 0 && self.keeps_back(input, cx) {
            return 0;
        }
        // Account for other sessions' use of shared budgets.
        if self.enforcer.usage.charges_running() {
            self.enforcer.usage.charge(self.gate.budgets(), cx.now);
        }
        match self.drops_answer() {
            true => self.on_dropped(input, cx),
            false => self.on_answer(input, cx),
        }
    }

    fn on_answer(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        // `from` is the start of a run of frames that are forwarded with one copy.
        let (mut used, mut from) = (0, 0);
        let mut fault = None;
        while self.ended.is_none() && used < input.len() && self.passes_answer() {
            let rest = input.get(used..).unwrap_or_default();
            if self.frames.upstream_pass > 0 {
                used += take(&mut self.frames.upstream_pass, rest.len());
                continue;
            }
            if self.frames.upstream_drop > 0 {
                // Everything before the dropped frame has been forwarded.
                used += take(&mut self.frames.upstream_drop, rest.len());
                from = used;
                continue;
            }
            let header = match self.next_header(rest) {
                Ok(Some(header)) => header,
                Ok(None) => break,
                Err(what) => {
                    fault = Some(what);
                    break;
                }
            };
            let screen = self.screened_now(header.tag);
            if screen.is_some() {
                self.pass(input, from, used, cx);
                from = used;
                if !self.has_whole(header, rest, cx) || self.describes_hidden(header, rest, cx) {
                    break;
                }
            }
            if self.enforcer.usage.meter.is_some()
                && self.meter_frame(header, rest, cx) == FrameAction::Drop
            {
                self.pass(input, from, used, cx);
                self.frames.upstream_drop = header.total;
                continue;
            }
            if let Some(screen) = screen {
                self.screened_frame(&screen, rest.get(..header.total).unwrap_or_default(), cx);
                used += header.total;
                from = used;
                continue;
            }
            if self.is_stream(header.tag) {
                self.enforcer.usage.rows_seen += u64::from(self.enforcer.usage.counting);
                self.frames.upstream_pass = header.total;
                continue;
            }
            let Some(whole) = rest.get(..header.total) else { break };
            if self.describes_hidden(header, rest, cx) {
                break;
            }
            if self.is_plain(header.tag) {
                if let Err(what) = self.count(header) {
                    fault = Some(what);
                    break;
                }
                used += header.total;
                continue;
            }
            self.pass(input, from, used, cx);
            self.reply(header.tag, whole, cx);
            used += header.total;
            from = used;
        }
        self.pass(input, from, used, cx);
        self.passed(fault, cx);
        used
    }

    /// Parses the next message's header, or returns `None` if it is incomplete. The error describes
    /// a protocol violation.
    fn next_header(&self, rest: &[u8]) -> Result<Option<FrameHeader>, &'static str> {
        match frame::scan(rest) {
            FrameScan::Incomplete => Ok(None),
            FrameScan::Malformed(_) => Err("a malformed message"),
            // E3: without a matching request, the edge cannot know how to mask the reply.
            FrameScan::Frame(header)
                if self.replies.pending.is_empty()
                    && !matches!(header.tag, b'N' | b'A' | b'S' | b'E' | b'Z') =>
            {
                Err("an unexpected message")
            }
            FrameScan::Frame(header)
                if header.total > REPLY_BYTES_MAX && !self.is_stream(header.tag) =>
            {
                Err("an oversized message")
            }
            FrameScan::Frame(header) => Ok(Some(header)),
        }
    }

    /// Consumes a result that is being discarded after a DDL race (see [`crate::session::freshness::ddl_race`]).
    fn on_dropped(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        let mut used = take(&mut self.frames.upstream_drop, input.len());
        while self.ended.is_none() && self.drops_answer() {
            let rest = input.get(used..).unwrap_or_default();
            let header = match self.next_header(rest) {
                Ok(Some(header)) => header,
                Ok(None) => break,
                Err(what) => {
                    self.broken(what, cx);
                    break;
                }
            };
            if self.is_stream(header.tag) {
                self.frames.upstream_drop = header.total;
                used += take(&mut self.frames.upstream_drop, rest.len());
                continue;
            }
            let Some(whole) = rest.get(..header.total) else { break };
            used += header.total;
            if self.is_told(header.tag, cx) {
                self.reply(header.tag, whole, cx);
                continue;
            }
            let (start, counted) = (cx.out.to_client.len(), self.enforcer.usage.bytes_to_client);
            match self.is_plain(header.tag) {
                true => self.count(header).unwrap_or_else(|what| self.broken(what, cx)),
                false => self.reply(header.tag, whole, cx),
            }
            if self.ended.is_none() {
                cx.out.to_client.truncate(start);
            }
            self.enforcer.usage.bytes_to_client = counted;
        }
        used
    }

    /// Finishes a batch of input by reporting any protocol violation and charging usage.
    fn passed(&mut self, fault: Option<&str>, cx: &mut StepContext<'_>) {
        if let Some(what) = fault {
            self.broken(what, cx);
        }
        if self.enforcer.usage.charges_running() {
            self.enforcer.usage.charge(self.gate.budgets(), cx.now);
        }
    }

    fn pass(&mut self, input: &[u8], from: usize, to: usize, cx: &mut StepContext<'_>) {
        if let Some(bytes) = input.get(from..to).filter(|b| !b.is_empty()) {
            self.enforcer.usage.bytes_to_client += bytes.len() as u64;
            cx.out.to_client.extend_from_slice(bytes);
        }
    }

    /// Returns true for messages that are streamed without being parsed.
    fn is_stream(&self, tag: u8) -> bool {
        matches!(tag, b'D' | b'd') && self.freshness.probe.is_none()
    }

    /// Returns true for messages that only need accounting, and are forwarded together with their
    /// neighbours.
    fn is_plain(&self, tag: u8) -> bool {
        matches!(tag, b'1' | b'2' | b'3' | b'T' | b'n' | b'c' | b'H' | b'V')
            && !self.replies.pending.front().is_some_and(PendingReply::is_ours)
    }

    /// Matches a pass-through message to the pending queue. The error describes an unexpected
    /// reply.
    fn count(&mut self, header: FrameHeader) -> Result<(), &'static str> {
        let expected = match (header.tag, self.replies.pending.front_mut()) {
            (b'1', Some(PendingReply::Parse(_, None)))
            | (b'2', Some(PendingReply::Bind(_)))
            | (b'3', Some(PendingReply::Close(_)))
            | (b'T' | b'n', Some(PendingReply::Describe(_))) => true,
            (b'1' | b'2' | b'3', _) => return Err("an unexpected reply"),
            // The answer to a function call is a row of one value.
            (b'V', Some(PendingReply::Query(run))) => {
                run.rows += 1;
                self.enforcer.usage.rows_seen += u64::from(self.enforcer.usage.counting);
                false
            }
            _ => false,
        };
        if expected
            && let Some(PendingReply::Close(undo)) = self.replies.pending.pop_front()
            && let Some(portal) = undo.portal()
        {
            self.enforcer.usage.forget_cursor(portal);
        }
        Ok(())
    }

    /// Handles a message that must be parsed.
    fn reply(&mut self, tag: u8, whole: &[u8], cx: &mut StepContext<'_>) {
        let body = whole.get(HEADER_BYTES..).unwrap_or_default();
        match (tag, self.replies.pending.front()) {
            (b'N' | b'E', Some(PendingReply::Own { .. }))
                if self.freshness.probe.as_ref().is_some_and(Probe::counts_rows) =>
            {
                approved_rows::on_message(self, tag, whole, cx)
            }
            (b'N', _) => self.notice(whole, body, cx),
            (b'A', _) => self.notification(whole, body, cx),
            (b'S', _) => self.parameter_status(whole, body, cx),
            (b'Z', Some(PendingReply::OwnSync)) => {
                self.replies.pending.pop_front();
                self.note_transaction(body, cx);
                self.probe_done(cx);
            }
            (b'1' | b'3', Some(PendingReply::Renewal(_))) => {
                self.replies.pending.pop_front();
            }
            (b'3', Some(PendingReply::Known(_))) => {
                self.replies.pending.pop_front();
                self.put(PARSE_COMPLETE, cx);
            }
            (b'T' | b'n', Some(PendingReply::Description)) => self.own_description(tag, body),
            (
                b'E',
                Some(PendingReply::Renewal(_) | PendingReply::Known(_) | PendingReply::Description),
            ) => {
                self.error(whole, body, cx);
            }
            (_, Some(PendingReply::Wrap(_))) => self.wrap_reply(tag, whole, body, cx),
            (_, Some(PendingReply::Own { .. } | PendingReply::OwnSync)) => {
                self.probe_reply(tag, body, cx)
            }
            (b't', _) => self.parameter_types(whole, body, cx),
            (b'C' | b'I' | b's', _) => self.completed(tag, whole, body, cx),
            (b'G', _) => self.copy_in_started(whole, cx),
            (b'E', _) => self.error(whole, body, cx),
            (b'Z', _) => self.ready(whole, body, cx),
            (other, _) => self.broken(&format!("message type 0x{other:02x}"), cx),
        }
    }

    pub(crate) fn put(&mut self, whole: &[u8], cx: &mut StepContext<'_>) {
        self.enforcer.usage.bytes_to_client += whole.len() as u64;
        cx.out.to_client.extend_from_slice(whole);
    }

    /// Records the parameter types that the server inferred for a prepared statement, and forwards
    /// the message.
    fn parameter_types(&mut self, whole: &[u8], types: &[u8], cx: &mut StepContext<'_>) {
        if let Some(PendingReply::Describe(Some(described))) = self.replies.pending.front()
            && let Some(prepared) = self.prepared.statements.get_mut(&described.name)
            && Arc::ptr_eq(&prepared.types, &described.types)
            && **prepared.known_types() != *types
        {
            prepared.described = Some(types.into());
        }
        self.put(whole, cx);
    }

    fn parameter_status(&mut self, whole: &[u8], body: &[u8], cx: &mut StepContext<'_>) {
        let mut rest = body;
        let name = frame::take_cstr(&mut rest).unwrap_or_default();
        let value = frame::take_cstr(&mut rest).unwrap_or_default();
        match name {
            b"client_encoding" => self.note_charset(&String::from_utf8_lossy(value)),
            b"standard_conforming_strings" | b"session_authorization" | b"search_path" => {
                self.freshness.stale.names_changed();
            }
            _ => {}
        }
        self.note_told();
        match self.cleared_setting(name, value) {
            None => self.put(whole, cx),
            Some(value) => self.put_parts(b'S', &[name, b"\0", &value, b"\0"], cx),
        }
    }

    /// CommandComplete, EmptyQueryResponse or PortalSuspended.
    pub(crate) fn completed(
        &mut self,
        tag: u8,
        whole: &[u8],
        body: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        if self.enforcer.usage.meter.is_some() && approved_rows::defers_completion(self, whole, cx)
        {
            return;
        }
        self.replies.copy_in = CopyInState::No;
        let mut rest = body;
        let command =
            if tag == b'C' { frame::take_cstr(&mut rest).unwrap_or_default() } else { b"" };
        match tag {
            b'C' => self.note_guess(command, cx),
            b's' => self.note_guess_paused(cx),
            _ => {}
        }
        if self.enforcer.usage.meter.is_some()
            && self.meter_completion(whole, command, cx) == FrameAction::Drop
        {
            if let Some(PendingReply::Query(run)) = self.replies.pending.front_mut() {
                run.note_tag(command, frame::rows_of_tag(command));
            }
            return;
        }
        self.put(whole, cx);
        match self.replies.pending.front_mut() {
            Some(PendingReply::Query(run)) if tag != b's' => {
                run.note_tag(command, frame::rows_of_tag(command))
            }
            Some(PendingReply::Execute(_)) => {
                if let Some(mut run) =
                    self.replies.pending.pop_front().and_then(PendingReply::into_run)
                {
                    run.note_tag(command, frame::rows_of_tag(command));
                    if tag == b's' {
                        // A portal is suspended after exactly as many rows as it was asked for.
                        run.rows = run.rows.saturating_add(u64::from(run.row_limit));
                    }
                    self.note_cursors(&run.decision.facts);
                    self.note_portals_ended(&run);
                    self.replies.series.note_completed(&run.decision.facts);
                    self.finish(&run, false, cx);
                }
            }
            _ => self.broken("an unexpected command completion", cx),
        }
        self.note_completed(cx);
    }

    fn copy_in_started(&mut self, whole: &[u8], cx: &mut StepContext<'_>) {
        if self.meter_copy_in(cx) == FrameAction::Drop {
            return;
        }
        if !matches!(
            self.replies.pending.front(),
            Some(PendingReply::Execute(_) | PendingReply::Query(_))
        ) {
            self.broken("an unexpected CopyInResponse", cx);
            return;
        }
        // A Sync that the server will ignore did not end the series.
        self.replies.drop_syncs();
        self.replies.copy_in = CopyInState::Running;
        self.put(whole, cx);
    }

    pub(crate) fn error(&mut self, whole: &[u8], body: &[u8], cx: &mut StepContext<'_>) {
        let code = frame::error_field(body, b'C').unwrap_or_default();
        self.replies.copy_in = CopyInState::No;
        self.freshness.stale.transaction_may_end();
        self.note_guess_failed();
        self.apart.changes.note_undone();
        self.apart.login.iter_mut().for_each(|login| login.note_error());
        match self.replies.pending.front_mut() {
            None | Some(PendingReply::Sync | PendingReply::OwnSync) => {
                self.put_error(whole, body, None, ErrorPositions::Kept, cx);
            }
            Some(PendingReply::Query(run)) => {
                run.note_error(code);
                let refusal = run.refusal.clone();
                let positions = run.decision.positions(body);
                self.put_error(whole, body, refusal.as_deref(), positions, cx);
            }
            Some(front) => {
                // The server rejected the front message, and skips the others until Sync.
                let refusal = front.refusal().cloned();
                let positions = self.positions_of_front(body);
                self.put_error(whole, body, refusal.as_ref(), positions, cx);
                self.replies.pending.front_mut().into_iter().for_each(PendingReply::note_refused);
                for mut run in self.skip_to_sync(cx) {
                    run.note_error(code);
                    self.finish(&run, false, cx);
                }
                if self.replies.skipping {
                    // E1: the waiting message will be skipped, and the next one needs its own
                    // admission.
                    self.abandon_admission("an earlier message in its series failed", cx);
                }
            }
        }
    }

    /// Returns how to translate the positions in an error about the front message.
    fn positions_of_front(&self, error: &[u8]) -> ErrorPositions {
        match self.replies.pending.front() {
            Some(PendingReply::Execute(run)) => run.decision.positions(error),
            Some(PendingReply::Parse(undo, _)) => undo
                .statement()
                .and_then(|name| self.prepared.statements.get(name))
                .map_or(ErrorPositions::LeftOut, |prepared| prepared.decision.positions(error)),
            _ => ErrorPositions::LeftOut,
        }
    }

    fn put_error(
        &mut self,
        whole: &[u8],
        body: &[u8],
        refusal: Option<&DiagnosticMessage>,
        positions: ErrorPositions,
        cx: &mut StepContext<'_>,
    ) {
        let before = cx.out.to_client.len();
        let own = if refusal.is_none() { masks_as_data(body) } else { None };
        let refusal = refusal.or(own.as_ref());
        let cleared = if refusal.is_none() { self.cleared_fields(body) } else { None };
        let cleared = shortened_error(
            self.enforcer.usage.meter.as_deref(),
            cleared.as_deref().unwrap_or(body),
        )
        .or(cleared);
        let login = self.apart.login.as_deref();
        let cleared =
            login.and_then(|it| it.with_hint(cleared.as_deref().unwrap_or(body))).or(cleared);
        let body = cleared.as_deref().unwrap_or(body);
        let hides = self.check_quoted_row(body, cx);
        match refusal {
            Some(message) => message.put_in(self.freshness.charset, b'E', &mut cx.out.to_client),
            None if positions != ErrorPositions::Kept || hides || cleared.is_some() => {
                let left_out = write::ErrorRedaction { positions, row: hides };
                write::error_without(body, left_out, &mut cx.out.to_client);
            }
            None => cx.out.to_client.extend_from_slice(whole),
        }
        self.enforcer.usage.bytes_to_client += (cx.out.to_client.len() - before) as u64;
    }

    /// Returns true if a constraint violation quotes a row or key of a relation that has masked or
    /// forbidden columns (E3). A row that the client will see counts as read.
    fn check_quoted_row(&self, body: &[u8], cx: &StepContext<'_>) -> bool {
        let field = |name| frame::error_field(body, name).unwrap_or_default();
        let quotes = matches!(field(b'C').get(..2), Some(b"23" | b"44"));
        if !quotes || field(b'D').is_empty() {
            return false;
        }
        let text = |name| {
            let text = self.freshness.charset.read(field(name)).ok()?;
            String::from_utf8(text.into_owned()).ok()
        };
        // A missing or undecodable name could be any relation.
        let Some((schema, table)) = text(b's').zip(text(b't')) else { return true };
        let is_hidden = self.gate.hides_rows(&schema, &table);
        if !is_hidden {
            self.gate.note_row_quoted((&schema, &table), cx.now);
        }
        is_hidden
    }

    pub(crate) fn note_transaction(&mut self, body: &[u8], cx: &mut StepContext<'_>) {
        self.replies.series = Default::default();
        let failed = self.replies.transaction == TransactionStatus::Failed;
        self.replies.transaction = match body.first() {
            Some(b'I') => TransactionStatus::Idle,
            Some(b'T') => TransactionStatus::Open,
            _ => TransactionStatus::Failed,
        };
        if self.replies.transaction != TransactionStatus::Idle {
            if self.replies.pending.is_empty() {
                self.end_redefinition(true, cx);
            }
            return;
        }
        self.apart.changes.end_transaction(failed, self.replies.pending.is_empty());
        self.prepared.forget_portals(&mut self.replies.pending);
        if let Some(login) = &mut self.apart.login {
            login.end_transaction(&self.replies.pending);
        }
        if !self.replies.pending.is_empty() {
            // Messages sent after this Sync are already in the next transaction. Their changes are
            // handled when it ends.
            return;
        }
        // The transaction's DDL is now either committed or gone.
        self.end_redefinition(false, cx);
        self.drop_cursors();
        self.freshness.stale.names_in_transaction = false;
        if self.freshness.stale.catalog_in_transaction {
            self.freshness.stale.catalog_in_transaction = false;
            self.freshness.stale.catalog = true;
            // Dropping the session's own catalog cannot fail.
            let _ = self.gate.set_own_catalog(None);
        }
    }

    fn ready(&mut self, whole: &[u8], body: &[u8], cx: &mut StepContext<'_>) {
        if self.enforcer.usage.meter.is_some()
            && (approved_rows::defers_ready(self, cx)
                || self.meter_ready(body, cx) == FrameAction::Drop)
        {
            return;
        }
        match self.replies.pending.front() {
            Some(PendingReply::Query(_)) => {
                if let Some(run) = self.replies.pending.pop_front().and_then(PendingReply::into_run)
                {
                    self.put(whole, cx);
                    if run.sqlstate.is_none() {
                        self.note_cursors(&run.decision.facts);
                    }
                    self.finish(&run, false, cx);
                }
            }
            Some(PendingReply::Sync) => {
                self.replies.pending.pop_front();
                self.put(whole, cx);
            }
            _ => {
                self.broken("an unexpected ReadyForQuery", cx);
                return;
            }
        }
        self.replies.copy_in = CopyInState::No;
        self.settle_guesses(body, cx);
        self.note_transaction(body, cx);
    }

    /// Ends the session because the server's replies do not match the forwarded messages.
    pub(crate) fn broken(&mut self, what: &str, cx: &mut StepContext<'_>) {
        let text = format!("the database sent {what}");
        self.end_with(writ_model::sqlstate::PROTOCOL_VIOLATION, &text, EndReason::Protocol, cx);
    }

    /// Returns the start time of the oldest running statement, if any.
    #[must_use]
    pub fn running_since(&self) -> Option<Timestamp> {
        self.replies.pending.iter().find_map(|p| match p {
            PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) => {
                Some(run.started)
            }
            _ => None,
        })
    }
}
