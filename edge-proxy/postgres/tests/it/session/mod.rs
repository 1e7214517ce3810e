//! Tests of the session state machine, with a scripted client and server.

mod approval_binding;
mod async_messages;
mod cancel_requests;
mod copy_in;
mod ddl_race;
mod deferred_calls;
mod encodings;
mod function_call;
mod guardrails;
mod later_runs;
mod name_rebinding;
mod operations;
mod pipelines;
mod pool_waits;
mod pooled_deallocate;
mod pooling;
mod rate_limits;
mod result_screening;
mod retained_access;
mod rollback_oracle;
mod scripted;
mod sync_at_commit;
