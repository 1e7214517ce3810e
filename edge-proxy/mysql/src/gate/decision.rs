//! Builds the decision on a statement, with the constant part of its audit record.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use writ_audit::record::TextValue;
use writ_audit::{EncodedInputs, EncodedStatement};
use writ_decision::is_screened;
use writ_enforcement::disclosure::DisclosureScope;
use writ_enforcement::profile::{
    may_copy_sensitive, may_involve_sensitive_columns, new_statement_profile,
    statement_text_for_record, touched_columns,
};
use writ_enforcement::screening::{
    VERBATIM_COMMENT, ValueDetector, looks_redacted, masked_detector_tags,
};
use writ_enforcement::{EngineDecision, RecordedKeys, StatementDecision, TouchedColumn};
use writ_model::approval::impact::{WriteCause, WrittenTable};
use writ_model::facts::harmless_keys::HarmlessKeys;
use writ_model::{
    Column, ColumnRef, Decision, Relation, RelationUse, StatementFacts, StatementKind,
};
use writ_mysql::decision::{MysqlOutcome, MysqlRequest, result_positions_of};
use writ_mysql::{FunctionSources, SessionEffects, StatementAnalysis};
use writ_policy::session::PolicyContext;

use crate::disclosure::plan_disclosures;
use crate::screening::ScreenedColumns;

/// The decision on one statement.
#[derive(Debug)]
pub struct MysqlDecision {
    common: StatementDecision,
    /// The client's SQL without comments.
    pub(crate) sql: Vec<u8>,
    masked_sql: Option<Vec<u8>>,
    is_masked: bool,
    /// See [`StatementAnalysis::replaced_tables`].
    pub(crate) replaced_tables: BTreeMap<String, (String, String)>,
    pub(crate) session: SessionEffects,
    /// See [`MysqlOutcome::data_check`].
    pub(crate) data_check: Option<String>,
    pub(crate) screening: Option<ScreenedColumns>,
    /// True if the statement replaces text that the principal sees only screened.
    replaces_screened: bool,
    has_redacted_literal: bool,
    /// The texts that mark a value as the mask of a column that the statement fills.
    insertable_masks: BTreeSet<String>,
    has_mask_literal: bool,
    /// True if a message of the server could quote a value that the principal may not read.
    pub(crate) reads_real_values: bool,
    /// True if it runs stored code that can see a masked value, and raise it under any error number.
    pub(crate) may_signal_masked_value: bool,
    /// See [`crate::disclosure::ReplyForm::has_exact_origins`].
    pub(crate) has_exact_origins: bool,
}

impl Deref for MysqlDecision {
    type Target = StatementDecision;

    fn deref(&self) -> &StatementDecision {
        &self.common
    }
}

impl EngineDecision for MysqlDecision {
    fn forwarded_text(&self) -> &[u8] {
        self.masked_sql.as_ref().unwrap_or(&self.sql)
    }

    fn is_masked(&self) -> bool {
        self.is_masked
    }
}

/// The parts of a decision that follow from the statement's facts alone.
#[derive(Debug, Clone, Default)]
pub(super) struct FactDetails {
    pub(super) inputs: Option<Arc<EncodedInputs>>,
    pub(super) screening: Option<ScreenedColumns>,
    pub(super) replaces_screened: bool,
    pub(super) may_quote_forbidden_key: bool,
}

/// Determines which of the used columns of `relations` need screening. Screening scans text and
/// JSON values for data that looks sensitive, such as a card number in a comment, and hides it.
///
/// Returns `None` if there is nothing to hide: either no column needs a scan, or policy lets the
/// user see every kind of data that `detect` can find.
pub(super) fn screening_of(
    relations: &BTreeSet<RelationUse>,
    request: &MysqlRequest<'_>,
    detect: &dyn ValueDetector,
) -> Option<ScreenedColumns> {
    let database = request.database;
    let mut screening = ScreenedColumns::default();
    let mut screened_columns = Vec::new();

    // Sort the used columns into those that must be scanned and those that are exempt.
    for used in relations {
        let Some(relation) = database.catalog.shared.relation_by_oid(used.oid) else { continue };
        // Skip views. The tables behind a view are also in `relations`.
        if relation.definition.is_some() {
            continue;
        }

        for column in relation.columns.iter().filter(|column| used.columns.contains(&column.name)) {
            if !needs_screening(relation, column, request) {
                screening.exempt.insert(column.name.clone());
                continue;
            }

            if column.type_name == "json" {
                screening.json.insert(column.name.clone());
            }
            screened_columns.push(ColumnRef {
                schema: used.schema.clone(),
                relation: used.name.clone(),
                column: column.name.clone(),
            });
        }
    }

    if screened_columns.is_empty() {
        return None;
    }

    // Exemptions go by column name alone, and two tables can have a column of the same name. If
    // either one is screened, the name must not be exempt.
    screening.exempt.retain(|name| screened_columns.iter().all(|column| column.column != *name));

    // A tag names a kind of sensitive data. Find the tags that the detector can recognize and that
    // policy hides from this user.
    let PolicyContext { policies, subject, context, .. } = request.policy;
    screening.masked_tags =
        masked_detector_tags(policies, &subject, context, &screened_columns, detect);
    if screening.masked_tags.is_empty() {
        return None;
    }
    screening.sources = screened_columns;
    Some(screening)
}

/// Determines the screening of a statement's results, which include what its stored functions return.
pub(super) fn screening_of_results(
    facts: &StatementFacts,
    request: &MysqlRequest<'_>,
    detect: &dyn ValueDetector,
) -> Option<ScreenedColumns> {
    let of_statement = screening_of(&facts.reads, request, detect);

    let functions = FunctionSources::of_statement(facts, &request.database.catalog);
    let of_functions = screening_of(&functions.reads, request, detect);
    let mut masked_tags = of_functions.map(|it| it.masked_tags).unwrap_or_default();
    if !functions.unknown_results.is_empty() {
        let PolicyContext { policies, subject, context, .. } = request.policy;
        let results = &functions.unknown_results;
        masked_tags.extend(masked_detector_tags(policies, &subject, context, results, detect));
    }
    if masked_tags.is_empty() {
        return of_statement;
    }

    // A derived table can give a function's result the name of an exempt column.
    let mut screening = of_statement.unwrap_or_default();
    screening.masked_tags.extend(masked_tags);
    screening.exempt.clear();
    Some(screening)
}

/// Takes the exemptions from the result columns to which a derived table or a view may have given an exempt name.
fn screen_renamed_columns(
    mut screening: ScreenedColumns,
    analysis: &StatementAnalysis,
    request: &MysqlRequest<'_>,
) -> ScreenedColumns {
    let has_exact_origins = analysis.column_flows.is_some();
    if has_exact_origins || screening.exempt.is_empty() {
        return screening;
    }

    let catalog = &request.database.catalog;
    match result_positions_of(&screening.sources, analysis, catalog, request.names) {
        Some(positions) => screening.never_exempt = positions,
        None => screening.exempt.clear(),
    }
    screening
}

/// Returns true if the values of `column` must be screened. Only text and JSON can be.
fn needs_screening(relation: &Relation, column: &Column, request: &MysqlRequest<'_>) -> bool {
    let is_json = column.type_name == "json";
    let is_string = column.type_category == 'S';
    let database = request.database;
    (is_json || is_string)
        && is_screened(relation, column, &database.sensitive, &database.known, request.masks)
}

/// The parts of a statement's audit record that are the same for every execution.
struct ConstantRecord {
    profile: EncodedStatement,
    touched_columns: Vec<TouchedColumn>,
    /// True if the record omits the statement's values.
    redact_binds: bool,
    recorded_keys: Option<Arc<RecordedKeys>>,
}

impl ConstantRecord {
    /// Builds the part of the audit record of the statement `text` that is the same for every
    /// execution: what it touches, what policy decided, and as much of its SQL as is safe to keep.
    ///
    /// `is_masked` is true if the client gets placeholders in place of sensitive values.
    /// `has_program_values` is true if a run may store sensitive values that it has read.
    fn new(
        text: &[u8],
        analysis: &StatementAnalysis,
        policy: &Decision,
        request: &MysqlRequest<'_>,
        is_masked: bool,
        has_program_values: bool,
    ) -> Self {
        let facts = &analysis.facts;
        let tags_of = |column: &ColumnRef| request.database.sensitive.tags(column);
        let mut profile = new_statement_profile(
            &facts_to_record(analysis),
            policy,
            request.masks,
            &tags_of,
            is_masked,
            analysis.masked_sql.is_some(),
        );

        // The audit log must not become a copy of sensitive data. If the statement may involve such
        // data, its literals and bind values are left out. If a policy rule redacts the whole
        // record, the profile keeps its initial text, which is fully redacted.
        let touched = touched_columns(&profile);
        let is_redacted_by_rule = request.policy.policies.redacts_record(&policy.rules);
        let redact_binds = is_redacted_by_rule
            || has_program_values
            || may_have_password(facts)
            || may_copy_sensitive(policy, facts)
            || may_involve_sensitive_columns(&touched, facts);
        if !is_redacted_by_rule {
            profile.text = statement_text_for_record(text, facts, redact_binds, || {
                analysis.sql_without_literals()
            });
        }

        let mut recorded_keys = None;
        if redact_binds
            && !has_program_values
            && let TextValue::Clear(recorded) = &mut profile.text
        {
            recorded_keys = keep_harmless_keys(recorded, analysis, request);
        }

        Self {
            profile: EncodedStatement::from(&profile),
            touched_columns: touched,
            redact_binds,
            recorded_keys,
        }
    }
}

/// Puts the values of harmless keys back into the `recorded` SQL. Returns what else the record keeps of them.
fn keep_harmless_keys(
    recorded: &mut String,
    analysis: &StatementAnalysis,
    request: &MysqlRequest<'_>,
) -> Option<Arc<RecordedKeys>> {
    let catalog = &request.database.catalog;
    let is_tagged = |column: &ColumnRef| !request.database.sensitive.tags(column).is_empty();
    let keys = HarmlessKeys::of_statement(&analysis.facts, &catalog.shared, is_tagged)?;

    let (sql, values) =
        analysis.sql_with_only_keys(catalog, request.names, &keys, RecordedKeys::may_keep)?;
    *recorded = sql;
    RecordedKeys::new(keys, values)
}

/// Returns true if the SQL contains [`VERBATIM_COMMENT`].
fn is_verbatim(text: &[u8]) -> bool {
    text.windows(VERBATIM_COMMENT.len()).any(|it| it == VERBATIM_COMMENT.as_bytes())
}

/// Returns the facts with the tables to which triggers add rows.
fn facts_to_record(analysis: &StatementAnalysis) -> std::borrow::Cow<'_, StatementFacts> {
    let mut facts = std::borrow::Cow::Borrowed(&analysis.facts);
    for inserted in &analysis.trigger_inserts {
        if facts.writes.iter().all(|it| it.oid != inserted.oid) {
            facts.to_mut().writes.insert(inserted.clone());
        }
    }
    facts
}

/// An account statement has its password after IDENTIFIED BY, or as a hash.
fn may_have_password(facts: &StatementFacts) -> bool {
    [StatementKind::Role, StatementKind::Grant].iter().any(|it| facts.kinds.contains(it))
}

fn has_literal_with_mask(analysis: &StatementAnalysis, masks: &BTreeSet<String>) -> bool {
    !masks.is_empty() && analysis.literals().any(|it| contains_any(&decode_hex_literal(it), masks))
}

/// Returns true if the server reports the rows that a statement changes. It reports none for a function.
fn has_row_count(facts: &StatementFacts) -> bool {
    facts.changes_rows() && !facts.kinds.contains(&StatementKind::Explain)
}

impl MysqlDecision {
    /// Returns the SQL that the server gets, in a form that can follow `EXPLAIN`.
    pub(crate) fn explainable_text(&self) -> &[u8] {
        self.forwarded_text().get(self.session.time_limit.len()..).unwrap_or_default()
    }

    /// Returns the tables that the statement changes, for an impact report.
    pub(crate) fn written_tables(&self) -> Vec<WrittenTable> {
        let name = |it: &writ_model::RelationUse| format!("{}.{}", it.schema, it.name);
        let direct = self.facts.writes.iter().find(|it| !it.through_view).map(name);

        let written = self.facts.writes.iter().map(|it| {
            match it.through_view && self.facts.cascade_rows > 0 {
                true => WrittenTable {
                    cause: WriteCause::ForeignKey,
                    table: name(it),
                    via: direct.clone(),
                },
                false => WrittenTable { cause: WriteCause::Direct, table: name(it), via: None },
            }
        });
        written.collect()
    }

    /// Assembles everything that a session needs in order to run or refuse the statement `text`.
    ///
    /// `outcome` has the analysis of the SQL and policy's verdict. `details` has the results that
    /// are shared by all statements that use the same tables and columns in the same way. `indexed`
    /// has the columns for which the audit log tracks the values that this user sees, if there are
    /// any.
    pub(super) fn new(
        text: &[u8],
        outcome: MysqlOutcome,
        details: FactDetails,
        request: &MysqlRequest<'_>,
        indexed: Option<&DisclosureScope>,
    ) -> Self {
        let is_masked = outcome.reads_masked_values(request.masks);
        let MysqlOutcome { mut analysis, decision: policy, sqlstate, data_check, flows } = outcome;
        let mut insertable_masks = std::mem::take(&mut analysis.insertable_masks);

        let facts = &analysis.facts;
        let has_program_values = flows.as_ref().is_some_and(|it| it.may_have_program_values());
        let record =
            ConstantRecord::new(text, &analysis, &policy, request, is_masked, has_program_values);

        // A client may write back what it was shown: a mask (a placeholder for a whole value), or
        // screened text (text with its sensitive parts hidden). That would destroy real data, so
        // note what the session needs to detect it. A comment that marks the statement as verbatim
        // says that the client stores such text on purpose, which turns both checks off.
        let replaces_screened = details.replaces_screened && !is_verbatim(text);
        if !insertable_masks.is_empty() && is_verbatim(text) {
            insertable_masks.clear();
        }
        let has_mask_literal = has_literal_with_mask(&analysis, &insertable_masks);

        let screening = details.screening.map(|it| screen_renamed_columns(it, &analysis, request));
        let disclosure = indexed.and_then(|scope| plan_disclosures(scope, &analysis, request));
        // A "measured" statement has its changed rows counted and checked before they commit.
        let is_measured =
            has_row_count(facts) && request.policy.measures_changes(facts, &policy.limits);

        let time_limit = analysis.session.time_limit.as_slice();
        if !time_limit.is_empty() {
            let sql = analysis.masked_sql.as_ref().unwrap_or(&analysis.sql);
            analysis.masked_sql = Some([time_limit, sql].concat());
        }

        Self {
            has_exact_origins: analysis.column_flows.is_some(),
            has_redacted_literal: replaces_screened && analysis.literals().any(looks_redacted),
            has_mask_literal,
            insertable_masks,
            reads_real_values: analysis.reads_real_values || details.may_quote_forbidden_key,
            may_signal_masked_value: analysis.may_signal_masked_value,
            common: StatementDecision {
                text: text.into(),
                profile: record.profile,
                inputs: details.inputs,
                facts: Arc::new(analysis.facts),
                policy,
                sqlstate,
                touched_columns: record.touched_columns.into(),
                may_sync_at_commit: false,
                is_measured,
                disclosure,
                flows,
                redact_binds: record.redact_binds,
                recorded_keys: record.recorded_keys,
            },
            sql: analysis.sql,
            masked_sql: analysis.masked_sql,
            replaced_tables: analysis.replaced_tables,
            is_masked,
            session: analysis.session,
            data_check,
            screening,
            replaces_screened,
        }
    }

    /// Returns the summary of a result in PostgreSQL's form, which the lake's questions and the console read.
    pub(crate) fn command_tag(&self, rows: u64) -> String {
        use StatementKind as K;
        let mut words = self.sql.split(|it| !it.is_ascii_alphabetic()).filter(|it| !it.is_empty());
        let verb = String::from_utf8_lossy(words.next().unwrap_or_default()).to_uppercase();
        let has = |kind| self.facts.kinds.contains(&kind);
        match (verb.as_str(), self.facts.ddl.kinds.first()) {
            (_, Some(object)) => format!("{verb} {}", object.to_uppercase()),
            ("TRUNCATE", _) => "TRUNCATE TABLE".to_owned(),
            _ if has(K::Explain) || has(K::Set) => verb,
            _ if has(K::Insert) => format!("INSERT 0 {rows}"),
            _ if has(K::Update) => format!("UPDATE {rows}"),
            _ if has(K::Delete) => format!("DELETE {rows}"),
            _ if has(K::Select) => format!("SELECT {rows}"),
            _ => verb,
        }
    }

    /// Returns true if the statement would store screened text over the real text (E3). An ORM that saves a whole row
    /// writes back what it was shown.
    pub(crate) fn writes_back_redacted_text(&self, values: &[Option<Vec<u8>>]) -> bool {
        self.has_redacted_literal
            || (self.replaces_screened && values.iter().flatten().any(|it| looks_redacted(it)))
    }

    /// Returns true if the statement would store a mask as a value. A mapper that replaces child rows inserts what it was shown.
    pub(crate) fn inserts_mask(&self, values: &[Option<Vec<u8>>]) -> bool {
        self.has_mask_literal
            || values.iter().flatten().any(|it| contains_any(it, &self.insertable_masks))
    }
}

/// Returns the bytes of a literal such as `x'2a'` or `0x2a`. Any other literal is returned as it is written.
fn decode_hex_literal(literal: &[u8]) -> Cow<'_, [u8]> {
    let ([b'x' | b'X', b'\'', digits @ .., b'\''] | [b'0', b'x', digits @ ..]) = literal else {
        return literal.into();
    };
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits.chunks(2).filter_map(byte).collect()
}

fn contains_any(value: &[u8], texts: &BTreeSet<String>) -> bool {
    texts.iter().any(|text| value.windows(text.len().max(1)).any(|part| part == text.as_bytes()))
}
