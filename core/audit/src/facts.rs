//! The inputs of a policy decision, apart from the principal and client, recorded so that the
//! decision can be replayed later.
//!
//! Statement facts are large, and identical for statements that differ only in their values. A
//! source writes them once and refers to them by digest.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use writ_model::crypto::Sha256;
use writ_model::facts::{DdlFacts, RowsUse, SessionEffect, WriteExtent};
use writ_model::{
    ColumnRef, OpaqueReason, RelationUse, StatementFacts, StatementKind, Tag, Timestamp,
};

use crate::codec::{CanonicalCodec, CanonicalReader, wire_enum, wire_lists, wire_struct};
use crate::record::OpaquePart;

/// The results of SQL analysis that policy rules can see. They contain names and counts, but no
/// literals from the SQL.
///
/// The lake shows and verifies them as JSON, so the field names must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedFacts {
    /// The kinds of all statements in the SQL.
    pub kinds: Vec<StatementKind>,
    /// The number of statements in the SQL.
    pub statements: u32,
    /// Relations read.
    pub reads: Vec<RelationFacts>,
    /// Relations written.
    pub writes: Vec<RelationFacts>,
    /// Functions called, `schema.name`.
    pub functions: Vec<String>,
    /// The parts that analysis could not resolve.
    pub opaque: Vec<OpaquePart>,
    /// The extent of the existing rows that the changes affect.
    pub extent: WriteExtent,
    /// The estimated number of rows that foreign key cascades change for each changed row, unless they are measured.
    pub cascade_rows: u32,
    /// True if rows may be changed that no command tag counts.
    pub uncounted_changes: bool,
    /// True if the changed rows cannot be counted before they commit, or cannot be rolled back.
    pub unmeasurable: bool,
    /// True if a value is stored in a masked column by which an index orders rows.
    pub probes_index_order: bool,
    /// The possible effects on the session.
    pub session: Vec<SessionEffect>,
    /// Names of objects defined, altered or dropped, as written.
    pub defines: Vec<String>,
    /// The kinds of those objects.
    pub defined_kinds: Vec<String>,
    /// The schemas of those objects. `None` stands for an unknown schema.
    pub defined_schemas: Vec<Option<String>>,
}

/// A relation that the SQL uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelationFacts {
    /// The schema's exact name.
    pub schema: String,
    /// The relation's exact name.
    pub relation: String,
    /// The columns used.
    pub columns: Vec<ColumnFacts>,
    /// True if the relation is used only through views.
    pub through_view: bool,
}

/// A column that the SQL uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnFacts {
    /// The column's exact name.
    pub name: String,
    /// All classification tags that the column had at the time.
    pub tags: Vec<Tag>,
}

/// The SHA-256 of the encoding of [`RecordedFacts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FactsDigest(pub [u8; 32]);

/// The inputs of one decision. An input that no rule read is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecisionInputs {
    /// The digest of the facts. A record of the same source, at most one day older, contains them.
    pub facts: FactsDigest,
    /// The time of evaluation. A decision may be reused a few seconds later.
    pub at: Option<Timestamp>,
    /// The planner's row estimate.
    pub rows_expected: Option<u64>,
    /// The number of rows that the same SQL changed before it was rolled back.
    pub rows_undone: Option<u64>,
    /// The number of rows that the principal had received in the last hour.
    pub rows_last_hour: Option<u64>,
    /// The number of bytes that the principal had received in the last hour.
    pub bytes_last_hour: Option<u64>,
}

wire_enum!(WriteExtent "extent" { Everything = 1, Filtered = 2, Bounded = 3 });
wire_enum!(SessionEffect "session effect" {
    Names = 1, Definitions = 2, TransactionEnd = 3, ReadWrite = 4, RowLocks = 5, Undo = 6,
    TableLocks = 7,
});
wire_struct!(ColumnFacts { name, tags });
wire_struct!(RelationFacts { schema, relation, columns, through_view });
wire_lists!(SessionEffect, ColumnFacts, RelationFacts, Tag, Option<String>);
wire_struct!(RecordedFacts {
    kinds,
    statements,
    reads,
    writes,
    functions,
    opaque,
    extent,
    cascade_rows,
    uncounted_changes,
    unmeasurable,
    probes_index_order,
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

impl CanonicalCodec for FactsDigest {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, crate::DecodeError> {
        CanonicalCodec::take(reader).map(Self)
    }
}

impl RecordedFacts {
    /// Converts what the analysis found out about a statement into the form that the audit log
    /// stores, so that policy rules can later be evaluated on it again. Only the facts that a rule
    /// can read are kept. `tags_of` returns all sensitivity tags of a column.
    #[must_use]
    pub fn new(
        facts: &StatementFacts,
        tags_of: impl Fn(&RelationUse, &String) -> Vec<Tag>,
    ) -> Self {
        // Destructure every field, so that a new one breaks the build here.
        let StatementFacts {
            kinds,
            statements,
            reads,
            writes,
            defines,
            functions,
            extent,
            cascade_rows,
            opaque,
            session,
            uncounted_changes,
            rows,
            ddl,
            // No rule sees these. Their effects appear in `opaque` or are counted elsewhere.
            parameters: _,
            executes: _,
            prepares: _,
            deallocates: _,
            settings: _,
            cursors: _,
            compares: _,
        } = facts;
        let RowsUse {
            is_unmeasurable,
            probes_index_order,
            upserts: _,
            sets_isolation: _,
            has_returning: _,
            assumes_one_row: _,
            retention: _,
        } = rows;
        let DdlFacts { schemas, kinds: defined_kinds, replaces: _, code: _, moves: _, creates: _ } =
            ddl;

        let with_tags = |relations: &BTreeSet<RelationUse>| {
            relations.iter().map(|relation| RelationFacts::new(relation, &tags_of)).collect()
        };
        // `opaque` lists the reasons why parts of the statement could not be analyzed.
        let opaque_parts = opaque.iter().map(|reason| OpaquePart {
            reason: reason.as_str().to_owned(),
            detail: reason.detail().to_owned(),
        });

        Self {
            kinds: kinds.iter().copied().collect(),
            statements: *statements,
            reads: with_tags(reads),
            writes: with_tags(writes),
            functions: functions.iter().cloned().collect(),
            opaque: opaque_parts.collect(),
            extent: *extent,
            cascade_rows: *cascade_rows,
            uncounted_changes: *uncounted_changes,
            unmeasurable: *is_unmeasurable,
            probes_index_order: *probes_index_order,
            session: session.iter().copied().collect(),
            defines: defines.iter().cloned().collect(),
            defined_kinds: defined_kinds.iter().cloned().collect(),
            defined_schemas: schemas.iter().cloned().collect(),
        }
    }

    /// Converts the facts back to the form that policy evaluates. Returns `None` if they contain an
    /// opaque reason that this version does not know.
    #[must_use]
    pub fn to_statement_facts(&self) -> Option<StatementFacts> {
        let opaque_reasons = self
            .opaque
            .iter()
            .map(|part| OpaqueReason::from_name(&part.reason, &part.detail))
            .collect::<Option<_>>()?;

        // The fields that no rule sees were not recorded, so they take their default values.
        Some(StatementFacts {
            kinds: self.kinds.iter().copied().collect(),
            statements: self.statements,
            reads: self.reads.iter().map(RelationFacts::to_relation_use).collect(),
            writes: self.writes.iter().map(RelationFacts::to_relation_use).collect(),
            functions: self.functions.iter().cloned().collect(),
            opaque: opaque_reasons,
            extent: self.extent,
            cascade_rows: self.cascade_rows,
            uncounted_changes: self.uncounted_changes,
            rows: RowsUse {
                is_unmeasurable: self.unmeasurable,
                probes_index_order: self.probes_index_order,
                ..RowsUse::default()
            },
            session: self.session.iter().copied().collect(),
            defines: self.defines.iter().cloned().collect(),
            ddl: DdlFacts {
                schemas: self.defined_schemas.iter().cloned().collect(),
                kinds: self.defined_kinds.iter().cloned().collect(),
                ..DdlFacts::default()
            },
            ..StatementFacts::default()
        })
    }

    /// Returns every tagged column that is used, once for each of its tags.
    pub fn tagged_columns(&self) -> impl Iterator<Item = (ColumnRef, &Tag)> {
        self.reads.iter().chain(&self.writes).flat_map(RelationFacts::tagged_columns)
    }

    /// Returns the digest by which records refer to these facts.
    #[must_use]
    pub fn digest(&self) -> FactsDigest {
        let mut bytes = Vec::new();
        self.put(&mut bytes);
        FactsDigest(Sha256::digest(&bytes))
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

    fn tagged_columns(&self) -> impl Iterator<Item = (ColumnRef, &Tag)> {
        let columns = self.columns.iter();
        let all = columns.flat_map(|column| column.tags.iter().map(move |tag| (column, tag)));
        all.map(|(column, tag)| {
            let schema = self.schema.clone();
            let relation = self.relation.clone();
            (ColumnRef { schema, relation, column: column.name.clone() }, tag)
        })
    }

    fn to_relation_use(&self) -> RelationUse {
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

/// Encoded [`DecisionInputs`] and the facts that they refer to. Stored with the cached decision.
#[derive(Debug)]
pub struct EncodedInputs {
    pub(crate) inputs: Box<[u8]>,
    pub(crate) facts: Box<[u8]>,
    digest: FactsDigest,
    written_period: AtomicU64,
}

impl PartialEq for EncodedInputs {
    /// Compares the content, and ignores the period in which it was written.
    fn eq(&self, other: &Self) -> bool {
        (&self.inputs, &self.facts) == (&other.inputs, &other.facts)
    }
}

impl EncodedInputs {
    /// Encodes `facts` and the decision inputs. The `inputs` closure receives the digest of the
    /// facts.
    #[must_use]
    pub fn new(facts: &RecordedFacts, inputs: impl FnOnce(FactsDigest) -> DecisionInputs) -> Self {
        let mut encoded = Vec::new();
        let mut of_inputs = Vec::new();
        facts.put(&mut encoded);
        let digest = FactsDigest(Sha256::digest(&encoded));
        inputs(digest).put(&mut of_inputs);
        let written_period = AtomicU64::new(0);
        Self { inputs: of_inputs.into(), facts: encoded.into(), digest, written_period }
    }

    /// Returns the digest of the facts.
    #[must_use]
    pub fn digest(&self) -> FactsDigest {
        self.digest
    }

    /// Returns the period last passed to [`EncodedInputs::mark_written`], or 0 if there is none.
    #[must_use]
    pub fn written_period(&self) -> u64 {
        self.written_period.load(Ordering::Relaxed)
    }

    /// Notes that the source wrote the facts in `period`, so that its intents may refer to them.
    pub fn mark_written(&self, period: u64) {
        self.written_period.store(period, Ordering::Relaxed);
    }

    /// Returns the size in bytes, for cache accounting.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.inputs.len() + self.facts.len()
    }
}
