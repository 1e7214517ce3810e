//! What policy was asked about a statement, beside who sent it and from where: enough to ask again another day.
//!
//! Facts are long and the same for all texts that differ in values alone. A source writes them once and names them by digest.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;
use sha2::{Digest, Sha256};
use writ_model::facts::{Defined, Extent, SessionEffect};
use writ_model::{
    ColumnRef, OpaqueReason, RelationUse, StatementFacts, StatementKind, Tag, Timestamp,
};

use crate::codec::{Reader, Wire, wire_enum, wire_lists, wire_struct};
use crate::record::OpaquePart;

/// What SQL analysis found in a text, as far as a rule can look at it. Names and counts: no constant of the text. The lake shows it
/// as JSON under these names, and proves what it shows: they stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Facts {
    /// The kinds of all statements in it.
    pub kinds: Vec<StatementKind>,
    /// How many statements it has.
    pub statements: u32,
    /// Relations read.
    pub reads: Vec<RelationFacts>,
    /// Relations written.
    pub writes: Vec<RelationFacts>,
    /// Functions called, `schema.name`.
    pub functions: Vec<String>,
    /// What is not known.
    pub opaque: Vec<OpaquePart>,
    /// How many of the rows that are there its changes concern.
    pub extent: Extent,
    /// How many rows foreign keys change along with each that is changed, at most.
    pub along: u32,
    /// Whether rows may be changed that no command tag counts.
    pub uncounted_changes: bool,
    /// What it may change in the session.
    pub session: Vec<SessionEffect>,
    /// Names of objects defined, altered or dropped, as written.
    pub defines: Vec<String>,
    /// What sort of objects those are.
    pub defined_kinds: Vec<String>,
    /// Their schemas; `None` inside: one that is not known.
    pub defined_schemas: Vec<Option<String>>,
}

/// One relation that a text uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RelationFacts {
    /// The schema's exact name.
    pub schema: String,
    /// The relation's exact name.
    pub relation: String,
    /// The columns used.
    pub columns: Vec<ColumnFacts>,
    /// Whether only views that the text reads use it.
    pub through_view: bool,
}

/// One column that a text uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ColumnFacts {
    /// Its exact name.
    pub name: String,
    /// All that it was known to hold.
    pub tags: Vec<Tag>,
}

/// The SHA-256 of the encoding of [`Facts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FactsDigest(pub [u8; 32]);

/// What one decision was asked with. What no rule looked at is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecisionInputs {
    /// Which facts: some record of the same source, at most a day older, has them.
    pub facts: FactsDigest,
    /// When it was asked: a decision may be used again a few seconds later.
    pub at: Option<Timestamp>,
    /// The rows that the planner expected.
    pub rows_expected: Option<u64>,
    /// The rows that the same text changed before it was undone.
    pub rows_undone: Option<u64>,
    /// The rows that the principal had taken in the last hour.
    pub rows_last_hour: Option<u64>,
    /// The bytes that it had taken in the last hour.
    pub bytes_last_hour: Option<u64>,
}

wire_enum!(Extent "extent" { Everything = 1, Filtered = 2, Bounded = 3 });
wire_enum!(SessionEffect "session effect" {
    Names = 1, Definitions = 2, TransactionEnd = 3, ReadWrite = 4, RowLocks = 5, Undo = 6,
});
wire_struct!(ColumnFacts { name, tags });
wire_struct!(RelationFacts { schema, relation, columns, through_view });
wire_lists!(SessionEffect, ColumnFacts, RelationFacts, Tag, Option<String>);
wire_struct!(Facts {
    kinds,
    statements,
    reads,
    writes,
    functions,
    opaque,
    extent,
    along,
    uncounted_changes,
    session,
    defines,
    defined_kinds,
    defined_schemas,
});
wire_struct!(DecisionInputs {
    facts,
    at,
    rows_expected,
    rows_undone,
    rows_last_hour,
    bytes_last_hour,
});

impl Wire for FactsDigest {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn take(reader: &mut Reader<'_>) -> Result<Self, crate::DecodeError> {
        Wire::take(reader).map(Self)
    }
}

impl Facts {
    /// What a rule can see of what analysis found; `tags_of`: all that a column is known to hold.
    #[must_use]
    pub fn new(
        found: &StatementFacts,
        tags_of: impl Fn(&RelationUse, &String) -> Vec<Tag>,
    ) -> Self {
        // Each field is named, so that a new one is thought about.
        let StatementFacts {
            kinds,
            statements,
            reads,
            writes,
            defines,
            functions,
            extent,
            along,
            opaque,
            session,
            uncounted_changes,
            defined: Defined { schemas, kinds: defined_kinds, replaces: _, moves: _ },
            // No rule sees these: what they lead to is in `opaque`, or counted elsewhere.
            parameters: _,
            executes: _,
            prepares: _,
            deallocates: _,
            settings: _,
            cursors: _,
            compares: _,
            rows: _,
        } = found;
        let uses = |relations: &BTreeSet<RelationUse>| {
            relations.iter().map(|relation| RelationFacts::new(relation, &tags_of)).collect()
        };
        let opaque = opaque.iter().map(|why| OpaquePart {
            reason: why.as_str().to_owned(),
            detail: why.detail().to_owned(),
        });
        Self {
            kinds: kinds.iter().copied().collect(),
            statements: *statements,
            reads: uses(reads),
            writes: uses(writes),
            functions: functions.iter().cloned().collect(),
            opaque: opaque.collect(),
            extent: *extent,
            along: *along,
            uncounted_changes: *uncounted_changes,
            session: session.iter().copied().collect(),
            defines: defines.iter().cloned().collect(),
            defined_kinds: defined_kinds.iter().cloned().collect(),
            defined_schemas: schemas.iter().cloned().collect(),
        }
    }

    /// The facts as policy is asked about them. `None`: something was not known for a reason that this version does not know.
    #[must_use]
    pub fn found(&self) -> Option<StatementFacts> {
        let uses =
            |relations: &[RelationFacts]| relations.iter().map(RelationFacts::used).collect();
        let opaque = self.opaque.iter().map(|part| OpaqueReason::named(&part.reason, &part.detail));
        Some(StatementFacts {
            kinds: self.kinds.iter().copied().collect(),
            statements: self.statements,
            reads: uses(&self.reads),
            writes: uses(&self.writes),
            functions: self.functions.iter().cloned().collect(),
            opaque: opaque.collect::<Option<_>>()?,
            extent: self.extent,
            along: self.along,
            uncounted_changes: self.uncounted_changes,
            session: self.session.iter().copied().collect(),
            defines: self.defines.iter().cloned().collect(),
            defined: Defined {
                schemas: self.defined_schemas.iter().cloned().collect(),
                kinds: self.defined_kinds.iter().cloned().collect(),
                ..Defined::default()
            },
            ..StatementFacts::default()
        })
    }

    /// The columns used that hold something, each with all that it does.
    pub fn sensitive(&self) -> impl Iterator<Item = (ColumnRef, &Tag)> {
        self.reads.iter().chain(&self.writes).flat_map(RelationFacts::sensitive)
    }

    /// What records name them by.
    #[must_use]
    pub fn digest(&self) -> FactsDigest {
        let mut bytes = Vec::new();
        self.put(&mut bytes);
        FactsDigest(Sha256::digest(&bytes).into())
    }
}

impl RelationFacts {
    fn new(used: &RelationUse, tags_of: &impl Fn(&RelationUse, &String) -> Vec<Tag>) -> Self {
        let RelationUse { oid: _, schema, name, columns, through_view } = used;
        let column = |name: &String| ColumnFacts { name: name.clone(), tags: tags_of(used, name) };
        Self {
            schema: schema.clone(),
            relation: name.clone(),
            columns: columns.iter().map(column).collect(),
            through_view: *through_view,
        }
    }

    fn sensitive(&self) -> impl Iterator<Item = (ColumnRef, &Tag)> {
        let columns = self.columns.iter();
        let all = columns.flat_map(|column| column.tags.iter().map(move |tag| (column, tag)));
        all.map(|(column, tag)| {
            let (schema, relation) = (self.schema.clone(), self.relation.clone());
            (ColumnRef { schema, relation, column: column.name.clone() }, tag)
        })
    }

    fn used(&self) -> RelationUse {
        let Self { schema, relation, columns, through_view } = self;
        RelationUse {
            oid: 0,
            schema: schema.clone(),
            name: relation.clone(),
            columns: columns.iter().map(|column| column.name.clone()).collect(),
            through_view: *through_view,
        }
    }
}

/// The encoded form of [`DecisionInputs`] with the facts that they name; kept next to the cached decision.
#[derive(Debug)]
pub struct EncodedInputs {
    pub(crate) inputs: Box<[u8]>,
    pub(crate) facts: Box<[u8]>,
    digest: FactsDigest,
    written_in: AtomicU64,
}

impl PartialEq for EncodedInputs {
    /// Compares what they say, not where they have been written.
    fn eq(&self, other: &Self) -> bool {
        (&self.inputs, &self.facts) == (&other.inputs, &other.facts)
    }
}

impl EncodedInputs {
    /// Encodes what was asked about `facts`; `inputs` is given their digest.
    #[must_use]
    pub fn new(facts: &Facts, inputs: impl FnOnce(FactsDigest) -> DecisionInputs) -> Self {
        let (mut encoded, mut of_inputs) = (Vec::new(), Vec::new());
        facts.put(&mut encoded);
        let digest = FactsDigest(Sha256::digest(&encoded).into());
        inputs(digest).put(&mut of_inputs);
        let written_in = AtomicU64::new(0);
        Self { inputs: of_inputs.into(), facts: encoded.into(), digest, written_in }
    }

    /// What the facts are named by.
    #[must_use]
    pub fn digest(&self) -> FactsDigest {
        self.digest
    }

    /// The period that [`EncodedInputs::note_written`] was last told; 0: none.
    #[must_use]
    pub fn written_in(&self) -> u64 {
        self.written_in.load(Ordering::Relaxed)
    }

    /// The source wrote the facts in this period: its intents may name them.
    pub fn note_written(&self, period: u64) {
        self.written_in.store(period, Ordering::Relaxed);
    }

    /// How many bytes it holds, for cache accounting.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.inputs.len() + self.facts.len()
    }
}
