//! The results of SQL analysis. Anything that the analysis cannot determine is reported as `opaque`
//! (E2).

pub mod harmless_keys;

pub mod measurement;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::engine::DatabaseEngine;

/// The schema that facts give to temporary objects, in every engine.
pub const TEMPORARY_SCHEMA: &str = "pg_temp";

/// The schema that facts give to MySQL's built-in functions. PostgreSQL's are in `pg_catalog`.
pub const MYSQL_BUILT_IN_SCHEMA: &str = "builtin";

/// The detail of an [`OpaqueReason::Replacement`] for a view whose rows depend on values that are masked for its author.
pub const VIEW_COMPUTES_ON_MASKS: &str = "the view's filters, joins or aggregates";

/// The kind of a statement, as policy and audit name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StatementKind {
    /// SELECT, VALUES, TABLE.
    Select,
    /// INSERT.
    Insert,
    /// UPDATE.
    Update,
    /// DELETE.
    Delete,
    /// MERGE.
    Merge,
    /// TRUNCATE.
    Truncate,
    /// COPY … FROM STDIN.
    CopyIn,
    /// COPY … TO STDOUT.
    CopyOut,
    /// COPY from or to a file on the server.
    CopyServerFile,
    /// COPY … PROGRAM.
    CopyProgram,
    /// CREATE of anything.
    Create,
    /// ALTER of anything, RENAME, COMMENT, SECURITY LABEL.
    Alter,
    /// DROP of anything.
    Drop,
    /// ALTER or DROP, but only of temporary relations.
    AlterNew,
    /// GRANT, REVOKE, ALTER DEFAULT PRIVILEGES.
    Grant,
    /// CREATE, ALTER or DROP of a role; REASSIGN or DROP OWNED.
    Role,
    /// SET ROLE, SET SESSION AUTHORIZATION.
    SetRole,
    /// SET, RESET and SHOW of a harmless setting.
    Set,
    /// BEGIN, COMMIT, SAVEPOINT, ….
    Transaction,
    /// DECLARE, FETCH, MOVE, CLOSE.
    Cursor,
    /// PREPARE, EXECUTE, DEALLOCATE.
    Prepare,
    /// EXPLAIN (the explained statement's kinds are listed too).
    Explain,
    /// LISTEN, NOTIFY, UNLISTEN.
    Notify,
    /// LOCK.
    Lock,
    /// VACUUM, ANALYZE, REINDEX, CLUSTER, CHECKPOINT, REFRESH MATERIALIZED VIEW.
    Maintenance,
    /// DO.
    Do,
    /// CALL.
    Call,
    /// DISCARD.
    Discard,
    /// ALTER SYSTEM, LOAD, CREATE EXTENSION and the like: changes the server itself.
    Server,
    /// Nothing but comments and white space.
    Empty,
    /// A statement that the analysis does not know.
    Unknown,
}

impl StatementKind {
    /// The name used in policy, audit and messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Select => "select",
            Self::Insert => "insert",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::Merge => "merge",
            Self::Truncate => "truncate",
            Self::CopyIn => "copy_in",
            Self::CopyOut => "copy_out",
            Self::CopyServerFile => "copy_server_file",
            Self::CopyProgram => "copy_program",
            Self::Create => "create",
            Self::Alter => "alter",
            Self::Drop => "drop",
            Self::AlterNew => "alter_new",
            Self::Grant => "grant",
            Self::Role => "role",
            Self::SetRole => "set_role",
            Self::Set => "set",
            Self::Transaction => "transaction",
            Self::Cursor => "cursor",
            Self::Prepare => "prepare",
            Self::Explain => "explain",
            Self::Notify => "notify",
            Self::Lock => "lock",
            Self::Maintenance => "maintenance",
            Self::Do => "do",
            Self::Call => "call",
            Self::Discard => "discard",
            Self::Server => "server",
            Self::Empty => "empty",
            Self::Unknown => "unknown",
        }
    }

    /// Returns true if this kind of statement changes data or definitions. Such statements are
    /// audited strictly by default (E6).
    #[must_use]
    pub fn is_modifying(self) -> bool {
        !matches!(
            self,
            Self::Select
                | Self::CopyOut
                | Self::Set
                | Self::Transaction
                | Self::Cursor
                | Self::Prepare
                | Self::Explain
                | Self::Notify
                | Self::Lock
                | Self::Discard
                | Self::Empty
        )
    }
}

/// The reason why part of a statement cannot be analyzed or shown to be safe.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "reason", content = "detail")]
pub enum OpaqueReason {
    /// The SQL does not parse under the server's grammar.
    Syntax(String),
    /// A limit was exceeded before parsing. The detail names the limit.
    Limit(String),
    /// A parse tree node that the analyzer does not support.
    UnknownNode(String),
    /// A relation that the catalog snapshot does not have.
    UnknownRelation(String),
    /// A column name that more than one relation, or none, can supply.
    UnknownColumn(String),
    /// A function that is not known to be harmless.
    UntrustedFunction(String),
    /// SQL that is executed dynamically (EXECUTE, DO, dblink, query_to_xml, …).
    DynamicSql(String),
    /// A masked relation is used in a way that cannot be rewritten safely.
    Rewrite(String),
    /// Session state that the edge does not know.
    Session(String),
    /// A write under a constraint that could reveal masked values. The detail names the constraint.
    Oracle(String),
    /// A statement that would reveal how masked values compare. The detail names the relation.
    Comparison(String),
    /// DDL that defines an object over masked columns, or that could show masked data under another
    /// name. The detail names the object.
    Replacement(String),
    /// DDL that stores code, or changes what stored code does (E9). The detail names the code.
    StoredCode(String),
    /// A function that is not known to be harmless, in a statement whose author asks for an approval.
    UnverifiedCall(String),
    /// The reversal of earlier changes from their row images. The detail has their numbers.
    Undo(String),
}

macro_rules! names_of_reasons {
    ($($variant:ident = $name:literal),* $(,)?) => {
        impl OpaqueReason {
            /// The name used in policy and audit.
            #[must_use]
            pub fn as_str(&self) -> &'static str {
                match self { $( Self::$variant(_) => $name ),* }
            }

            /// Returns the reason with this name, or `None` if this version does not know the name.
            #[must_use]
            pub fn from_name(name: &str, detail: &str) -> Option<Self> {
                match name {
                    $( $name => Some(Self::$variant(detail.to_owned())), )*
                    _ => None,
                }
            }

            /// Returns the detail: an object name or a short description.
            #[must_use]
            pub fn detail(&self) -> &str {
                match self { $( Self::$variant(detail) )|* => detail }
            }
        }
    };
}
names_of_reasons! {
    Syntax = "syntax",
    Limit = "limit",
    UnknownNode = "unknown_node",
    UnknownRelation = "unknown_relation",
    UnknownColumn = "unknown_column",
    UntrustedFunction = "untrusted_function",
    DynamicSql = "dynamic_sql",
    Rewrite = "rewrite",
    Session = "session",
    Oracle = "oracle",
    Comparison = "comparison",
    Replacement = "replacement",
    StoredCode = "stored_code",
    UnverifiedCall = "unverified_call",
    Undo = "undo",
}

/// One relation that a statement uses, and which of its columns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RelationUse {
    /// `pg_class.oid`.
    pub oid: u32,
    /// The schema's exact name.
    pub schema: String,
    /// The relation's exact name.
    pub name: String,
    /// The columns used, by exact name; a whole-row use lists all.
    pub columns: BTreeSet<String>,
    /// True if the statement uses the relation only through views.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub through_view: bool,
}

/// A change of session state that later name resolution or masking depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SessionEffect {
    /// The search path, role, temporary objects or a parser setting may change. The edge must query
    /// the server again.
    Names,
    /// Definitions may change. The catalog snapshot must be reloaded.
    Definitions,
    /// A transaction may end, which can undo earlier settings.
    TransactionEnd,
    /// A ROLLBACK or ROLLBACK TO may undo earlier work.
    Undo,
    /// The session or transaction may become read-write, where it was read-only.
    ReadWrite,
    /// A query locks the rows that it reads, to the end of its transaction (FOR UPDATE and the like).
    RowLocks,
    /// A statement locks a whole table against other sessions' writes, as `LOCK TABLE` and `VACUUM FULL` do.
    TableLocks,
}

/// An operation on one SQL cursor.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CursorUse {
    /// DECLARE; `hold`: it outlives its transaction.
    Declare {
        /// Its name.
        name: String,
        /// WITH HOLD.
        hold: bool,
    },
    /// FETCH or MOVE.
    Fetch(String),
    /// CLOSE; `None`: all.
    Close(Option<String>),
}

/// The ways in which a query uses existing rows.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct RowsUse {
    /// True if an INSERT has ON CONFLICT, and so may touch existing rows.
    pub upserts: bool,
    /// True if the changed rows cannot be counted before they commit, or cannot be rolled back (E11).
    pub is_unmeasurable: bool,
    /// True if a write stores a value in a masked column by which an index orders rows, or updates an indexed masked
    /// column in an unknown number of rows (E3).
    pub probes_index_order: bool,
    /// True if a statement sets a property of its transaction, which no query may precede.
    pub sets_isolation: bool,
    /// True if a write has a RETURNING clause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_returning: bool,
    /// True if a write without a condition counts as filtered, because statistics show one row in its table.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assumes_one_row: bool,
    /// Whether the values that it reads are retained.
    pub retention: ValueRetention,
}

/// Describes whether a query retains the values that it reads: in other rows, in a cursor, or where
/// other sessions can see them.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum ValueRetention {
    /// The values are at most returned to the client.
    #[default]
    No,
    /// The values are retained. This can be undone until the transaction ends.
    Kept,
    /// The values are retained after a statement in the same query that ends a transaction.
    KeptBehindEnd,
}

/// The extent of the existing rows that a write can affect. The analysis assumes the widest extent
/// unless it can prove a narrower one.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum WriteExtent {
    /// The write may affect every row.
    #[default]
    Everything,
    /// The write has a condition that can exclude rows. The count depends on the data.
    Filtered,
    /// The write affects no existing rows, or a few that are identified by a key.
    Bounded,
}

/// The objects that a query creates, alters or drops.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DdlFacts {
    /// The schemas of the objects, and the other schemas that a cascade reaches. A `None` entry stands for an unknown schema.
    pub schemas: BTreeSet<Option<String>>,
    /// The kinds of the objects, such as `table`.
    pub kinds: BTreeSet<String>,
    /// Relations that take the name of another one, or that show a remote one.
    pub replaces: BTreeSet<String>,
    /// The code that is stored or whose meaning may change, such as `function public.f`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub code: BTreeSet<String>,
    /// Relations that are renamed or moved to another schema.
    pub moves: BTreeSet<RenamedRelation>,
    /// The schemas and names of the permanent relations that exist afterwards and did not before.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub creates: BTreeSet<(String, String)>,
}

/// The new names of a renamed relation and its columns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RenamedRelation {
    /// `pg_class.oid`.
    pub oid: u32,
    /// The new schema name.
    pub schema: String,
    /// The new relation name.
    pub name: String,
    /// The new column names, keyed by the old ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
}

/// The effects of the SQL in one client message, combined over all its statements.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StatementFacts {
    /// The kinds of all statements and of those nested in them (EXPLAIN, PREPARE, data-modifying CTEs).
    pub kinds: BTreeSet<StatementKind>,
    /// The number of statements.
    pub statements: u32,
    /// The relations and columns read. A view is listed together with its underlying relations.
    pub reads: BTreeSet<RelationUse>,
    /// Relations written, with the columns assigned.
    pub writes: BTreeSet<RelationUse>,
    /// Names of objects defined, altered or dropped, as written.
    pub defines: BTreeSet<String>,
    /// Functions called, `schema.name`.
    pub functions: BTreeSet<String>,
    /// The widest extent of any write, as far as the SQL shows it.
    pub extent: WriteExtent,
    /// The estimated number of rows that foreign key actions change for each changed row. It is 0 if the
    /// server counts those rows.
    pub cascade_rows: u32,
    /// The reasons why the query is opaque (E2). Empty if it was fully analyzed.
    pub opaque: BTreeSet<OpaqueReason>,
    /// The session state that the query may change.
    pub session: BTreeSet<SessionEffect>,
    /// The highest `$n` parameter used.
    pub parameters: u32,
    /// The prepared statements that the query executes (EXECUTE name).
    pub executes: BTreeSet<String>,
    /// The prepared statements that the query creates (PREPARE name).
    pub prepares: BTreeSet<String>,
    /// The prepared statements that the query drops (DEALLOCATE name). A `None` entry means all of
    /// them.
    pub deallocates: BTreeSet<Option<String>>,
    /// The settings that the query changes, in lowercase.
    pub settings: BTreeSet<String>,
    /// The operations on SQL cursors.
    pub cursors: BTreeSet<CursorUse>,
    /// Columns for which the query reveals how values compare, because rows are ordered by them
    /// (CLUSTER, a multicolumn index) or a built-in trigger reads them. OID 0 means any relation.
    pub compares: BTreeSet<RelationUse>,
    /// The ways in which the query uses existing rows.
    pub rows: RowsUse,
    /// Whether rows may be changed that no command tag counts (data-modifying WITH, EXPLAIN ANALYZE, TRUNCATE).
    pub uncounted_changes: bool,
    /// Details of the objects created, altered or dropped.
    pub ddl: DdlFacts,
}

impl StatementFacts {
    /// Returns the facts of a plain SELECT from one relation.
    #[must_use]
    pub fn for_plain_select(relation: RelationUse) -> Self {
        Self {
            kinds: [StatementKind::Select].into(),
            statements: 1,
            reads: [relation].into(),
            extent: WriteExtent::Bounded,
            ..Self::default()
        }
    }

    /// Returns true if the query may change rows, definitions or the server.
    #[must_use]
    pub fn may_write(&self) -> bool {
        self.kinds.iter().any(|kind| kind.is_modifying()) || !self.writes.is_empty()
    }

    /// Returns true if the query can signal or block other sessions: it notifies, locks a table, or
    /// takes an advisory lock.
    #[must_use]
    pub fn affects_other_sessions(&self) -> bool {
        let does =
            |name: &str| matches!(name, "pg_notify" | "get_lock") || name.contains("_advisory_");
        [StatementKind::Notify, StatementKind::Lock].iter().any(|kind| self.kinds.contains(kind))
            || self.built_in_functions().any(does)
    }

    /// Returns true if the query may have an effect besides its result and its own session's state.
    #[must_use]
    pub fn has_side_effects(&self) -> bool {
        self.may_write()
            || self.affects_other_sessions()
            || self.session.contains(&SessionEffect::RowLocks)
            || self.built_in_functions().any(|name| matches!(name, "nextval" | "setval"))
    }

    /// Returns the names of the built-in functions that the query calls, without their schema.
    pub fn built_in_functions(&self) -> impl Iterator<Item = &str> {
        let names = self.functions.iter().filter_map(|name| name.split_once('.'));
        names
            .filter(|(schema, _)| {
                DatabaseEngine::ALL.iter().any(|it| it.properties().built_in_schema == *schema)
            })
            .map(|it| it.1)
    }

    /// Returns the names of the objects that are defined, altered or dropped, and of the relations
    /// that are written without any column.
    pub fn changed_objects(&self) -> impl Iterator<Item = String> {
        let whole = self.writes.iter().filter(|relation| relation.columns.is_empty());
        self.defines.iter().cloned().chain(whole.map(|it| format!("{}.{}", it.schema, it.name)))
    }

    /// Returns true if every write provably affects few existing rows.
    #[must_use]
    pub fn are_writes_bounded(&self) -> bool {
        self.extent == WriteExtent::Bounded
    }

    /// Returns true if every write provably has a condition that can exclude rows.
    #[must_use]
    pub fn all_writes_have_predicate(&self) -> bool {
        self.extent >= WriteExtent::Filtered
    }

    /// Returns true if the query inserts, updates or deletes rows. PREPARE alone changes nothing.
    #[must_use]
    pub fn changes_rows(&self) -> bool {
        use StatementKind as K;
        let only_prepares = self.statements == 1 && !self.prepares.is_empty();
        let changes = [K::Insert, K::Update, K::Delete, K::Merge, K::CopyIn];
        !only_prepares && changes.iter().any(|kind| self.kinds.contains(kind))
    }

    /// Returns true if a query string has an EXECUTE that may change what its other statements mean. The facts must
    /// include those of the prepared statements.
    #[must_use]
    pub fn mixes_execute_with_session_change(&self) -> bool {
        let changes_session = self.session.iter().any(|it| *it != SessionEffect::RowLocks);
        self.statements > 1
            && !self.executes.is_empty()
            && (changes_session || !self.opaque.is_empty())
    }

    /// Returns true if one of several statements may begin, configure or end a transaction.
    #[must_use]
    pub fn mixes_transaction_control(&self) -> bool {
        self.statements > 1
            && (self.kinds.contains(&StatementKind::Transaction)
                || self.rows.sets_isolation
                || self.session.contains(&SessionEffect::TransactionEnd))
    }

    /// Returns true if the query may run user-defined functions, directly or through operators,
    /// casts or relations. The server resolves those functions, and the names in them, at run time.
    #[must_use]
    #[inline]
    pub fn may_run_user_code(&self, engine: crate::engine::DatabaseEngine) -> bool {
        let schema = engine.properties().built_in_schema;
        let is_built_in =
            |name: &String| name.strip_prefix(schema).is_some_and(|rest| rest.starts_with('.'));
        !self.functions.iter().all(is_built_in) || !self.opaque.is_empty()
    }

    /// Returns true if the query only reads and calls no function, and so leaves the session
    /// unchanged.
    #[must_use]
    pub fn leaves_no_session_state(&self) -> bool {
        self.session.is_empty()
            && self.functions.is_empty()
            && self.opaque.is_empty()
            && self.settings.is_empty()
            && self.cursors.is_empty()
            && self.prepares.is_empty()
            && self.executes.is_empty()
            && self.deallocates.is_empty()
            && self.kinds.len() == 1
            && self.kinds.first() == Some(&StatementKind::Select)
    }

    /// Returns true if the query may change objects on which other sessions' statements were
    /// decided. Creating a table or an index does not.
    #[must_use]
    pub fn may_redefine_objects(&self) -> bool {
        let is_new = |kind: &StatementKind| {
            !matches!(kind, StatementKind::Alter | StatementKind::Drop | StatementKind::AlterNew)
        };
        let holds =
            |kind: &String| matches!(kind.as_str(), "table" | "index" | "sequence" | "schema");
        let DdlFacts { kinds, replaces, code, moves, schemas: _, creates: _ } = &self.ddl;
        self.session.contains(&SessionEffect::Definitions)
            && !(self.kinds.iter().all(is_new)
                && kinds.iter().all(holds)
                && replaces.is_empty()
                && code.is_empty()
                && moves.is_empty()
                && self.opaque.is_empty())
    }

    /// Returns true if the query creates, alters or drops an object that is not temporary.
    #[must_use]
    pub fn has_permanent_ddl(&self) -> bool {
        use StatementKind as K;
        [K::Create, K::Alter, K::AlterNew, K::Drop].iter().any(|kind| self.kinds.contains(kind))
            && self.ddl.schemas.iter().any(|schema| schema.as_deref() != Some(TEMPORARY_SCHEMA))
    }

    /// Returns the permanent schemas whose rows or objects the query may change. The name is empty for a change that
    /// is not confined to a known schema.
    #[must_use]
    pub fn changed_schemas(&self) -> BTreeSet<&str> {
        use StatementKind as K;

        let defined = self.ddl.schemas.iter().map(|schema| schema.as_deref().unwrap_or_default());
        let written = self.writes.iter().map(|table| table.schema.as_str());
        let mut schemas: BTreeSet<&str> = defined.chain(written).collect();
        schemas.remove(TEMPORARY_SCHEMA);

        let is_unconfined = |kind: &K| match kind {
            K::Create | K::Alter | K::Drop => self.ddl.schemas.is_empty(),
            K::Maintenance => self.writes.is_empty(),
            K::AlterNew
            | K::Insert
            | K::Update
            | K::Delete
            | K::Merge
            | K::Truncate
            | K::CopyIn => false,
            other => other.is_modifying(),
        };
        let has_unknown_effects =
            self.opaque.iter().any(|it| !matches!(it, OpaqueReason::Replacement(_)));
        if self.kinds.iter().any(is_unconfined)
            || has_unknown_effects
            || !self.ddl.replaces.is_empty()
        {
            schemas.insert("");
        }
        schemas
    }

    /// Returns true if the query creates or drops named prepared statements.
    #[must_use]
    pub fn changes_prepared_statements(&self) -> bool {
        !self.prepares.is_empty() || !self.deallocates.is_empty()
    }

    /// Returns true if any part changes data or definitions, or is opaque. Such queries are audited
    /// strictly by default (E6).
    #[must_use]
    pub fn needs_strict_audit(&self) -> bool {
        !self.opaque.is_empty() || self.kinds.iter().any(|k| k.is_modifying())
    }
}
