//! Signed orders to erase statement text, bind values and the digests of disclosed values from records.
//!
//! Hash chains and Merkle trees cover only their digests, so every proof still holds. The order
//! distinguishes an erasure from tampering (L2).

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use writ_model::ids::{EnvironmentName, PrincipalId, StatementId};
use writ_model::time::Timestamp;

use crate::disclosure::Disclosure;
use crate::keys::{CheckpointKeys, SigningKey};
use crate::record::{Record, RecordBody};

/// The domain-separation prefix of a signed order.
const SIGNING_CONTEXT: &[u8] = b"writ erasure v1\n";

/// Selects the statements and lake queries to erase. A record must match every field that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasureFilter {
    /// Matches this principal, and any principal that acted on its behalf.
    pub principal: Option<PrincipalId>,
    /// Matches statements sent to this environment.
    pub environment: Option<EnvironmentName>,
    /// Matches the statement with this id.
    pub statement: Option<StatementId>,
    /// Matches records from before this time.
    pub before: Option<Timestamp>,
}

impl ErasureFilter {
    /// Returns true if the record is selected.
    pub fn matches(&self, record: &Record) -> bool {
        let (principal, on_behalf_of, environment, statement) = match &record.body {
            RecordBody::Intent(intent) => {
                let session = &intent.session;
                let id = Some(&intent.statement);
                (&session.principal, &session.on_behalf_of, Some(&session.environment), id)
            }
            RecordBody::Disclosure(Disclosure { session, statement, .. }) => {
                let environment = Some(&session.environment);
                (&session.principal, &session.on_behalf_of, environment, Some(statement))
            }
            RecordBody::Question(question) => {
                (&question.principal, &question.on_behalf_of, None, None)
            }
            _ => return false,
        };
        self.principal.as_ref().is_none_or(|it| it == principal || on_behalf_of.contains(it))
            && self.environment.as_ref().is_none_or(|it| Some(it) == environment)
            && self.statement.as_ref().is_none_or(|it| Some(it) == statement)
            && self.before.is_none_or(|before| record.at < before)
    }
}

/// An order to erase statement text and bind values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasureOrder {
    /// The lake's id.
    pub lake: String,
    /// The lake's record count when the order was made. The order covers no later record.
    pub records: u64,
    /// The filter that selects the records.
    pub filter: ErasureFilter,
    /// The number of selected records that had text or values to erase at that time.
    pub erasable_count: u64,
    /// The reason given for the erasure.
    pub reason: String,
    /// The time when the order was made.
    pub at: Timestamp,
}

impl ErasureOrder {
    /// Returns true if the order covers this record, which is at lake index `index`.
    pub fn covers(&self, index: u64, record: &Record) -> bool {
        index < self.records && self.filter.matches(record)
    }

    fn bytes_to_sign(&self) -> Vec<u8> {
        // Serializing strings and numbers cannot fail.
        [SIGNING_CONTEXT, &serde_json::to_vec(self).unwrap_or_default()].concat()
    }

    /// Signs the order with `key`.
    pub fn sign(self, key: &SigningKey) -> SignedErasure {
        SignedErasure { signature: hex::encode(key.sign(&self.bytes_to_sign())), order: self }
    }
}

impl fmt::Display for ErasureOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ErasureFilter { principal, environment, statement, before } = &self.filter;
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

/// An order and its hexadecimal signature by the lake's checkpoint key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedErasure {
    /// The order that the signature covers.
    pub order: ErasureOrder,
    signature: String,
}

impl SignedErasure {
    /// Returns true if one of `keys` signed the order, and was not retired before its records.
    pub fn is_signed_by(&self, keys: &CheckpointKeys) -> bool {
        let bytes = self.order.bytes_to_sign();
        let signature = hex::decode(&self.signature);
        signature.is_ok_and(|signature| {
            keys.valid_for(self.order.records).any(|key| key.is_valid_signature(&bytes, &signature))
        })
    }

    /// Returns the JSON that the table's log stores.
    pub fn to_json(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }
}
