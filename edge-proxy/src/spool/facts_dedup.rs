//! Deduplicates statement facts in the spool. Facts are written once, and later intent records
//! refer to them by digest.

use std::collections::HashSet;

use parking_lot::Mutex;
use writ_audit::{EncodedInputs, FactsDigest};
use writ_model::Timestamp;

/// Interval after which facts that are still in use are written again, in microseconds. The records
/// of any retained day then include their facts.
const DEDUP_PERIOD_US: i64 = 24 * 3_600 * 1_000_000;
/// Maximum number of remembered digests. At this size the set is cleared, and facts are written
/// again.
const WRITTEN_DIGESTS_MAX: usize = 65_536;

/// Returns the number of the period that contains `at`. It is never 0.
pub(crate) fn period_number(at: Timestamp) -> u64 {
    at.0.div_euclid(DEDUP_PERIOD_US).unsigned_abs() + 1
}

/// The digests of the facts that were written to one spool in the current period.
#[derive(Debug, Default)]
pub(crate) struct WrittenFacts(Mutex<PeriodDigests>);

#[derive(Debug, Default)]
struct PeriodDigests {
    period: u64,
    known: HashSet<FactsDigest>,
}

impl WrittenFacts {
    /// Calls `write` unless the facts of `inputs` were already written in this period. After this
    /// returns `Ok`, intents may refer to them.
    pub(crate) fn write_once_per_period<E>(
        &self,
        inputs: &EncodedInputs,
        period: u64,
        write: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        // Hold the lock during the write, so that no intent can refer to the facts before they are
        // in the spool.
        let mut written = self.0.lock();
        if written.period != period || written.known.len() >= WRITTEN_DIGESTS_MAX {
            *written = PeriodDigests { period, known: HashSet::new() };
        }
        if !written.known.contains(&inputs.digest()) {
            write()?;
            written.known.insert(inputs.digest());
        }
        inputs.mark_written(period);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use writ_audit::{
        BindValuesRef, DecisionInputs, EncodedSession, EncodedStatement, IntentRef, ProtocolKind,
        Record, RecordBody, RecordedFacts, SessionProfile, StatementEffect, StatementProfile,
        TextValue,
    };
    use writ_enforcement::Journal;
    use writ_model::config::DatabaseEngine;
    use writ_model::{Epoch, StatementFacts};

    use super::*;
    use crate::spool::journal::SpoolJournal;
    use crate::spool::{Spool, SpoolConfig};

    const DAY: i64 = DEDUP_PERIOD_US;

    fn session() -> SessionProfile {
        SessionProfile {
            session: "s-1".parse().expect("id"),
            principal: "user:dana".parse().expect("id"),
            on_behalf_of: vec![],
            client_address: String::new(),
            application_name: String::new(),
            database: "shop".parse().expect("id"),
            environment: "prod".parse().expect("id"),
            database_role: "app".into(),
            delegation: None,
        }
    }

    fn statement() -> StatementProfile {
        StatementProfile {
            text: TextValue::Clear("SELECT 1".into()),
            kinds: vec![],
            reads: vec![],
            writes: vec![],
            functions: vec![],
            opaque: vec![],
            decision: writ_audit::DecisionKind::Allow,
            rules: vec![],
            reason: String::new(),
            epoch: Epoch(1),
            masked_columns: vec![],
            rewritten: false,
        }
    }

    fn encoded_inputs(functions: &[&str]) -> EncodedInputs {
        let functions = functions.iter().map(|name| (*name).to_owned()).collect();
        let facts = StatementFacts { functions, ..StatementFacts::default() };
        EncodedInputs::new(&RecordedFacts::new(&facts, |_, _| vec![]), |facts| DecisionInputs {
            facts,
            at: None,
            rows_expected: None,
            rows_undone: None,
            rows_last_hour: None,
            bytes_last_hour: None,
        })
    }

    fn write_intent(journal: &mut SpoolJournal, at: i64, inputs: &EncodedInputs) {
        let intent = IntentRef {
            statement: "s-1-1",
            session: &EncodedSession::from(&session()),
            profile: &EncodedStatement::from(&statement()),
            protocol: ProtocolKind::Simple,
            effect: StatementEffect::Forwarded,
            decision_label: "allow",
            epoch: Epoch(1),
            text: b"",
            approval: None,
            binds: BindValuesRef::None,
            inputs: Some(inputs),
        };
        journal.write_intent(Timestamp(at), &intent).expect("room");
    }

    /// Returns a summary of each facts record and intent record in the spool.
    fn record_summaries(spool: &Spool) -> Vec<String> {
        let records = spool.read_after(0, usize::MAX).expect("read");
        let summarize = |bytes: &[u8]| match Record::decode(bytes).expect("a record").body {
            RecordBody::Facts(facts) => format!("facts {}", facts.functions.join(",")),
            RecordBody::Intent(intent) => match intent.inputs {
                Some(inputs) if inputs.facts == encoded_inputs(&["one"]).digest() => {
                    "intent one".to_owned()
                }
                Some(_) => "intent other".to_owned(),
                None => "intent".to_owned(),
            },
            other => panic!("{other:?}"),
        };
        records.iter().map(|framed| summarize(&framed.bytes)).collect()
    }

    #[test]
    fn facts_are_written_once_a_day_before_the_intents_that_use_them() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = SpoolConfig {
            dir: directory.path().to_owned(),
            source: "edge-1".into(),
            bytes_max: 1024 * 1024,
            segment_bytes: 64 * 1024,
        };
        let (spool, _) = Spool::open(config).expect("open");
        let mut journal = SpoolJournal::new(spool.clone(), Arc::default(), None)
            .for_session(&session(), DatabaseEngine::Postgresql);
        let one = encoded_inputs(&["one"]);
        let same = encoded_inputs(&["one"]);
        let other = encoded_inputs(&["two"]);
        for inputs in [&one, &one, &same, &other] {
            write_intent(&mut journal, 1, inputs);
        }
        write_intent(&mut journal, DAY + 1, &one);
        let expected = [
            "facts one",
            "intent one",
            "intent one",
            "intent one",
            "facts two",
            "intent other",
            "facts one",
            "intent one",
        ];
        assert_eq!(record_summaries(&spool), expected);
    }
}
