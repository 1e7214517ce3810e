//! The result of the table finder: the tables of a query or a change, and the clause of each token.

use std::ops::Range;

use super::tokens::ObjectName;

/// The number of the table list that belongs to a change itself. Each `SELECT` gets a higher one.
pub(crate) const CHANGE_QUERY: u32 = 0;

/// The part of a statement that a token is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clause {
    /// Before a query: at the start, or after `UNION`.
    Start,
    With,
    SelectList,
    TableList,
    GroupBy,
    OrderBy,
    /// `SET` or `ON DUPLICATE KEY UPDATE`.
    Assignments,
    /// The column list of an `INSERT`.
    InsertColumns,
    /// A name that the finder has accounted for, such as a table or its alias.
    TableName,
    Other,
}

/// The use of a query's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryOutput {
    /// It is the statement's result.
    Statement,
    /// It is one item in the select list of the statement's result.
    ResultItem,
    /// An outer query selects from it.
    OuterQuery,
    /// Only the existence of a row matters.
    Existence,
    /// An expression computes on it.
    Operand,
}

impl QueryOutput {
    /// Returns the use of a subquery that is a whole item in the select list of such a query.
    pub(crate) fn of_select_item(self) -> Self {
        match self {
            Self::Statement | Self::ResultItem => Self::ResultItem,
            Self::Existence => Self::Existence,
            // The item's alias is not followed into an outer query.
            Self::OuterQuery | Self::Operand => Self::Operand,
        }
    }
}

/// The context of one token.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenPlace {
    pub(crate) clause: Clause,
    pub(crate) output: QueryOutput,
    /// The number of the query that the token belongs to.
    pub(crate) query: u32,
}

/// One mention of a table.
#[derive(Debug, Clone)]
pub(crate) struct TableReference {
    pub(crate) name: ObjectName,
    /// The alias, or else the table's name.
    pub(crate) alias: String,
    /// All its tokens: the name, `PARTITION (…)`, the alias and the index hints.
    pub(crate) tokens: Range<usize>,
    pub(crate) partition: Range<usize>,
    /// The position of the first index hint, or the end.
    pub(crate) hints_start: usize,
    pub(crate) query: u32,
    /// True for `TABLE name`. `tokens` then includes the keyword.
    pub(crate) is_table_statement: bool,
}

/// A CTE, and the tokens in which the server is certain to know it.
#[derive(Debug, Clone)]
pub(crate) struct CteScope {
    pub(crate) name: String,
    pub(crate) tokens: Range<usize>,
    /// The tokens of its own query.
    pub(crate) definition: Range<usize>,
    /// The end of the query that has its `WITH`. That of an outer `WITH` is greater.
    pub(crate) query_end: usize,
}

/// A `FOR UPDATE`, `FOR SHARE` or `LOCK IN SHARE MODE` clause.
#[derive(Debug, Clone)]
pub(crate) struct RowLock {
    pub(crate) query: u32,
    /// The clause without its `OF` list.
    pub(crate) sql: String,
    /// The aliases in the `OF` list, in lowercase. Empty for all tables.
    pub(crate) aliases: Vec<String>,
}

/// The verb of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeVerb {
    Insert,
    Replace,
    Update,
    Delete,
}

/// The parts of an `INSERT`, `REPLACE`, `UPDATE` or `DELETE`.
#[derive(Debug, Clone)]
pub(crate) struct ChangeParts {
    pub(crate) verb: ChangeVerb,
    /// The targets of a `DELETE` in its multiple-table form.
    pub(crate) delete_targets: Vec<ObjectName>,
    /// The positions of the columns that an `INSERT` lists, or `None` if it fills all.
    pub(crate) inserted: Option<Vec<usize>>,
    /// The positions of the columns whose existing values are replaced.
    pub(crate) assigned: Vec<usize>,
    pub(crate) is_upsert: bool,
}

/// The result of the pass.
#[derive(Debug, Default)]
pub(crate) struct QueryScan {
    /// The position of the first token that was read.
    pub(crate) start: usize,
    pub(crate) tables: Vec<TableReference>,
    pub(crate) ctes: Vec<CteScope>,
    pub(crate) locks: Vec<RowLock>,
    pub(crate) change: Option<ChangeParts>,
    /// True if a table has `FOR SYSTEM_TIME` or `FOR PORTION OF`. Its alias is then not known.
    pub(crate) has_period_clause: bool,
    /// True if a CTE or a derived table has a list of column names.
    pub(crate) renames_columns: bool,
    pub(super) places: Vec<TokenPlace>,
}

impl QueryScan {
    /// Returns the context of a token. Tokens that were not read count as names that are accounted for.
    pub(crate) fn place(&self, at: usize) -> TokenPlace {
        let known = at.checked_sub(self.start).and_then(|at| self.places.get(at).copied());
        known.unwrap_or(TokenPlace {
            clause: Clause::TableName,
            output: QueryOutput::Operand,
            query: u32::MAX,
        })
    }

    /// Returns true if the server cannot take `reference` for a table. Outside ASCII, its case folding is not known.
    pub(crate) fn refers_to_cte(&self, reference: &TableReference, ignores_case: bool) -> bool {
        let name = &reference.name.name;
        let position = reference.name.tokens.start;
        if reference.name.schema.is_some() || (ignores_case && !name.is_ascii()) {
            return false;
        }

        // From inside a CTE's definition, MariaDB does not always see the CTEs of an outer WITH.
        let enclosing = self.ctes.iter().filter(|cte| cte.definition.contains(&position));
        let innermost_end = enclosing.map(|cte| cte.query_end).min().unwrap_or(usize::MAX);

        self.ctes.iter().any(|cte| {
            let is_same =
                cte.name == *name || (ignores_case && cte.name.eq_ignore_ascii_case(name));
            is_same && cte.tokens.contains(&position) && cte.query_end <= innermost_end
        })
    }
}
