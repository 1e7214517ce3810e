//! The event loop of a session, for every engine.
//!
//! Each turn waits for one wakeup and handles it, applies the buffer budget, and lets the engine process its input.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::task::JoinError;
use writ_enforcement::{
    AdmissionEvent, ApprovalSubmission, ApprovalUpdate, DiagnosticMessage, EndReason,
};

use super::engine_task::{BufferSizes, EngineTask};
use super::time_limits::TimeLimitAction;
use super::{
    CLOSE_AFTER_ERROR_DELAY, DRAINED_MESSAGE, SessionSummary, approval_ended_error,
    audit_sync_failed_error, revoked_error, shutdown_error,
};
use crate::control_plane::approvals::ApprovalRequester;
use crate::database::deployment::OUTCOME_WAIT_MAX;
use crate::open_sessions::listing::SHOWN_TEXT_BYTES_MAX;
use crate::open_sessions::registry::SessionEvent;

/// The size of a client's input from which it is processed on another thread, in bytes. Ordinary statements are smaller,
/// and so avoid the cost of changing threads.
const LARGE_INPUT_BYTES_MIN: usize = 16 * 1024;

/// Runs a session until it ends. The task is boxed to keep this future small.
pub(crate) async fn run_event_loop<T: EngineTask>(mut task: Box<T>) -> SessionSummary {
    while task.supervisor().end_reason.is_none() {
        let awaited = task.awaited_record_seq();
        std::future::poll_fn(|cx| poll_wakeup(&mut *task, awaited, cx)).await;

        enforce_buffer_budget(&mut *task);
        if task.undecided_bytes() < LARGE_INPUT_BYTES_MIN {
            run_step(&mut *task);
        } else {
            task = Box::pin(run_long_step(task)).await;
        }
    }

    let statements = task.statement_count();
    let summary = task.supervisor().finish(statements);
    Box::pin(task.flush_and_close()).await;
    summary
}

/// Runs a step that may analyze a large statement on another thread, so that the other sessions of this thread go on.
async fn run_long_step<T: EngineTask>(mut task: Box<T>) -> Box<T> {
    // A session that waits for its turn can still be cancelled, listed and ended.
    let permits = Arc::clone(&task.supervisor().services.long_step_permits);
    let mut turn = pin!(permits.acquire_owned());
    let permit = loop {
        if task.supervisor().end_reason.is_some() || task.supervisor().is_closing() {
            run_step(&mut *task);
            return task;
        }
        tokio::select! {
            biased;
            event = std::future::poll_fn(|cx| task.supervisor().incoming.poll_recv(cx)) => {
                handle_event(&mut *task, event);
            }
            permit = &mut turn => break permit,
        }
    };

    let step = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        run_step(&mut *task);
        task
    });
    match step.await.map_err(JoinError::try_into_panic) {
        Ok(task) => task,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and is about to drop this future.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

/// Waits for a mailbox event, the engine's own work, the durability of the audit record with the
/// sequence number `awaited`, or socket I/O. Handles the first of these that is ready.
#[inline]
fn poll_wakeup(task: &mut impl EngineTask, awaited: Option<u64>, cx: &mut Context<'_>) -> Poll<()> {
    // Check the mailbox first. A busy session always has I/O ready, which must not delay a revocation.
    if let Some(event) = task.supervisor().incoming.try_recv() {
        handle_event(task, event);
        return Poll::Ready(());
    }

    if task.poll_work(cx).is_ready() {
        return Poll::Ready(());
    }

    // E6: the session continues only once its audit record is on the disk.
    if let Some(seq) = awaited
        && let Poll::Ready(durable) = task.supervisor().services.spool.poll_durable(seq, cx)
    {
        match durable {
            Some(durable_seq) => task.on_durable(durable_seq),
            None => handle_sync_failure(task),
        }
        return Poll::Ready(());
    }

    if task.poll_io(cx).is_ready() {
        return Poll::Ready(());
    }

    // Nothing is ready, so register to be woken by the next mailbox event.
    let event = ready!(task.supervisor().incoming.poll_recv(cx));
    handle_event(task, event);
    Poll::Ready(())
}

/// Charges the session's buffers to the edge's budget, and applies the resulting limits.
#[inline]
fn enforce_buffer_budget(task: &mut impl EngineTask) {
    let BufferSizes { from_server_bytes, other_bytes } = task.buffer_sizes();
    let (limit, error) = task.supervisor().charge_buffers(from_server_bytes, other_bytes);

    task.set_message_size_limit(limit);
    if let Some(error) = error {
        task.end(&error, EndReason::Unavailable);
    }
}

/// Lets the engine process its input, and ends a session that is idle during a drain. Then updates the metrics and the trace.
#[inline]
fn run_step(task: &mut impl EngineTask) {
    let statements_before = task.statement_count();
    let now = task.supervisor().now();

    if task.process_input(now) {
        task.supervisor().reset_idle_timeout(now);
    }
    if task.supervisor().draining && task.is_idle() {
        task.end(&shutdown_error(DRAINED_MESSAGE.to_owned()), EndReason::Drained);
    }
    let values_screened = task.finish_step();

    update_hold(task);
    let has_decided = task.statement_count() > statements_before;
    task.supervisor().record_step(now, has_decided, values_screened);

    if task.supervisor().journal.trace().is_some() {
        let waits = task.waits();
        if let Some(trace) = task.supervisor().journal.trace() {
            trace.record_loop_iteration(now, waits);
        }
    }
}

/// Updates the metrics for held statements, and stops watching the request of a statement that has finished.
#[inline]
fn update_hold(task: &mut impl EngineTask) {
    let is_held = task.is_held();
    task.supervisor().update_hold_metrics(is_held);

    let watched = task.supervisor().approval.as_ref().map(|it| it.number);
    if let Some(number) = watched
        && !is_held
        && !task.is_running_approved(number)
        && let Some(request) = task.supervisor().approval.take()
    {
        request.stop_watching();
    }
}

/// Handles one event from the session's mailbox, through which timers, background tasks and other
/// sessions reach it.
#[inline(never)]
fn handle_event(task: &mut impl EngineTask, event: SessionEvent) {
    match event {
        SessionEvent::Cancel(done) => task.on_cancel(done),
        SessionEvent::Reply(reply) => task.on_reply(reply),
        SessionEvent::TimeLimit => enforce_time_limits(task),
        // A statement's approval has ended while it runs, so the session is closed. If the session
        // is holding another statement, the update is about that one instead.
        SessionEvent::Approval(number, ApprovalUpdate::Ended(reason))
            if !task.is_held() && task.is_running_approved(number) =>
        {
            begin_closing(task, approval_ended_error(&reason), EndReason::Revoked);
        }
        SessionEvent::Approval(number, update) => task.on_approval(number, update),
        // The list of live sessions needs this session's current activity.
        SessionEvent::Describe(answers) => {
            let session = task.profile().session.clone();
            let activity = task.activity(SHOWN_TEXT_BYTES_MAX);
            task.supervisor().report_activity(session, activity, &answers);
        }
        SessionEvent::Revoked => begin_closing(task, revoked_error(), EndReason::Revoked),
        // The session may have lost its access. A short write in flight gets time to finish first.
        SessionEvent::Recheck => match task.write_grace_period() {
            Some(grace) => {
                let delay = Duration::from_millis(grace.0);
                task.supervisor().send_event_after_delay(delay, SessionEvent::GraceEnded);
            }
            None => close_if_access_lost(task),
        },
        SessionEvent::GraceEnded => close_if_access_lost(task),
        // The audit log could not be written to disk.
        SessionEvent::SyncFailed => {
            begin_closing(task, audit_sync_failed_error(), EndReason::Unavailable);
        }
        // Someone has terminated this particular session.
        SessionEvent::Killed(notice) => {
            let error = task.supervisor().on_killed(notice);
            begin_closing(task, error, EndReason::Killed);
        }
        // The edge is being taken out of service, or is put back into it.
        SessionEvent::Drain => task.supervisor().draining = true,
        SessionEvent::Resume => task.supervisor().draining = false,
        // At the end of a drain, `Kill` starts to close the session. `begin_closing` also sends it
        // after a delay, to end the wait for the outcome of a running statement.
        SessionEvent::Kill => {
            if task.supervisor().is_closing() {
                task.terminate_on_server();
                finish_closing(task);
            } else {
                begin_closing(task, shutdown_error(DRAINED_MESSAGE.to_owned()), EndReason::Drained);
            }
        }
    }
}

/// Fails the waiting statement with an ordinary error if the engine can, and ends the session a moment later. Some drivers
/// discard the SQLSTATE of a fatal error, so the client could not tell that nothing was committed.
#[cold]
fn handle_sync_failure(task: &mut impl EngineTask) {
    if task.on_sync_failed() {
        task.supervisor().send_event_after_delay(CLOSE_AFTER_ERROR_DELAY, SessionEvent::SyncFailed);
    } else {
        handle_event(task, SessionEvent::SyncFailed);
    }
}

fn enforce_time_limits(task: &mut impl EngineTask) {
    let now = task.supervisor().now();
    let state = task.activity(0).state;
    let is_long_work = task.is_doing_long_work();

    let action = task.supervisor().check_time_limits(&state, is_long_work, now);
    match action {
        None => {}
        Some(TimeLimitAction::CancelStatement) => task.on_statement_timeout(),
        Some(TimeLimitAction::EndSession(end)) => {
            let (error, reason) = *end;
            // The server can also be busy with preparing a statement.
            if matches!(reason, EndReason::StatementTimeout | EndReason::IdleTransactionTimeout) {
                task.terminate_on_server();
            }
            begin_closing(task, error, reason);
        }
    }
}

/// Closes the session if its running statement has lost its access.
fn close_if_access_lost(task: &mut impl EngineTask) {
    if !task.supervisor().is_closing()
        && let Some(reason) = task.find_lost_access()
    {
        begin_closing(task, shutdown_error(reason), EndReason::Revoked);
    }
}

/// Cancels the running statement (C4), and ends the session as soon as that statement's outcome is known (E10).
pub(crate) fn begin_closing(
    task: &mut impl EngineTask,
    error: DiagnosticMessage,
    reason: EndReason,
) {
    if task.supervisor().closing.replace(Box::new((error.clone(), reason))).is_some() {
        return;
    }

    if task.stop_statement(error, reason) {
        // A deployment's backend that does not answer is terminated after half of this time.
        task.supervisor().send_event_after_delay(2 * OUTCOME_WAIT_MAX, SessionEvent::Kill);
    } else {
        finish_closing(task);
    }
}

/// Ends the session now, if it is closing.
pub(crate) fn finish_closing(task: &mut impl EngineTask) {
    let Some(end) = task.supervisor().closing.as_deref() else { return };
    let (error, reason) = end.clone();
    task.end(&error, reason);
}

/// Performs a step of a statement's admission.
pub(crate) fn execute_admission_event(task: &mut impl EngineTask, event: AdmissionEvent) {
    match event {
        AdmissionEvent::Sync(seq) => task.supervisor().services.spool.request_sync(seq),
        AdmissionEvent::RequestApproval(request) => request_approval(task, *request),
        AdmissionEvent::PublishFlows(publication) => {
            let profile = task.profile().clone();
            let supervisor = task.supervisor();
            let notifier = supervisor.approval_notifier(publication.number);
            supervisor.services.approvals.publish_flows(&publication, &profile, notifier);
        }
        AdmissionEvent::UseGrant { number, id, digest } => {
            task.supervisor().use_grant(number, id, digest);
        }
        AdmissionEvent::CancelApproval { reason, .. } => {
            task.supervisor().withdraw_approval_request(reason);
        }
        // A session's core handles these itself.
        AdmissionEvent::Notice(_) | AdmissionEvent::AbandonDryRun => {}
    }
}

#[cold]
fn request_approval(task: &mut impl EngineTask, mut request: ApprovalSubmission) {
    let rows = task.estimate_rows(&request);
    let profile = task.profile().clone();
    let served = task.database();

    let requester =
        ApprovalRequester::for_request(&mut request, &profile, served.database(), task.catalog());
    task.supervisor().request_approval(request, requester, rows);
}
