//! Texts and values of records are erased by an order that the lake signs. Chains and trees are made of their digests, so every proof holds; the
//! order is what tells an erasure from tampering (L2).

mod rewrite;

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use writ_audit::{Body, PublicKey, Record, SigningKey};
use writ_model::{EnvironmentName, PrincipalId, StatementId, Timestamp};

pub use rewrite::{Eraser, Tally};

/// What is signed of an order begins so; keeps the signature from standing for anything else.
const CONTEXT: &[u8] = b"writ erasure v1\n";

/// Which statements, and which questions to the lake: those of which all is true that is said here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    /// They are of this principal, or of one that acted for it.
    pub principal: Option<PrincipalId>,
    /// They went to this environment.
    pub environment: Option<EnvironmentName>,
    /// It is this one.
    pub statement: Option<StatementId>,
    /// They are from before this time.
    pub before: Option<Timestamp>,
}

impl Selection {
    /// Whether a record is one of them.
    pub(crate) fn has(&self, record: &Record) -> bool {
        let (principal, on_behalf_of, environment, statement) = match &record.body {
            Body::Intent(intent) => {
                let (session, id) = (&intent.session, Some(&intent.statement));
                (&session.principal, &session.on_behalf_of, Some(&session.environment), id)
            }
            Body::Question(question) => (&question.principal, &question.on_behalf_of, None, None),
            _ => return false,
        };
        self.principal.as_ref().is_none_or(|it| it == principal || on_behalf_of.contains(it))
            && self.environment.as_ref().is_none_or(|it| Some(it) == environment)
            && self.statement.as_ref().is_none_or(|it| Some(it) == statement)
            && self.before.is_none_or(|before| record.at < before)
    }
}

/// That texts and values are to go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Order {
    /// Which lake.
    pub(crate) lake: String,
    /// How many records it had then: the order is about none that came later.
    pub(crate) records: u64,
    pub(crate) of: Selection,
    /// How many of them had texts or values then.
    pub(crate) found: u64,
    pub(crate) reason: String,
    pub(crate) at: Timestamp,
}

impl Order {
    /// Whether it is about this record, number `index` of the lake.
    pub(crate) fn covers(&self, index: u64, record: &Record) -> bool {
        index < self.records && self.of.has(record)
    }

    fn bytes(&self) -> Vec<u8> {
        // It is made of texts and numbers alone: there is nothing that JSON cannot say.
        [CONTEXT, &serde_json::to_vec(self).unwrap_or_default()].concat()
    }

    fn sign(self, key: &SigningKey) -> Erasure {
        Erasure { signature: hex::encode(key.sign(&self.bytes())), order: self }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Selection { principal, environment, statement, before } = &self.of;
        f.write_str("texts and values")?;
        statement.iter().try_for_each(|it| write!(f, " of statement {it}"))?;
        principal.iter().try_for_each(|it| write!(f, " of {it}"))?;
        environment.iter().try_for_each(|it| write!(f, " in {it}"))?;
        let moment = |at: Timestamp| time::UtcDateTime::from_unix_timestamp(at.0 / 1_000_000).ok();
        if let Some(at) = before.and_then(moment) {
            write!(f, " from before {} {:02}:{:02} UTC", at.date(), at.hour(), at.minute())?;
        }
        write!(f, ", for: {}", self.reason.escape_debug())
    }
}

/// An order with its signature, by the lake's checkpoint key and in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Erasure {
    pub(crate) order: Order,
    signature: String,
}

impl Erasure {
    /// Whether one of these keys has signed it.
    pub(crate) fn is_by(&self, keys: &[PublicKey]) -> bool {
        let (bytes, signature) = (self.order.bytes(), hex::decode(&self.signature));
        signature.is_ok_and(|signature| keys.iter().any(|key| key.verifies(&bytes, &signature)))
    }

    /// As the table's log has it.
    pub(crate) fn to_json(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }
}
