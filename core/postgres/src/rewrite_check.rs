//! Analyzes the SQL that the server will get, to check the rewrite that produced it (E11).
//!
//! The check does not use the rewrite's own findings. It resolves every column reference in the new text, and
//! demands a reason for each one that reaches a masked column.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pg_query::protobuf::ScanToken;
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, ColumnMasks, ColumnRef, OpaqueReason, Relation, RelationKind};

use crate::analyzer::references::{ColumnReferences, DirectRead, NamedRelation, WrittenReference};
use crate::analyzer::{Analyzer, CodeTracker, NameResolver};
use crate::mask_sql::mask::{effective_column_masks, quote_reference};
use crate::mask_sql::mask_expressions::{computed_mask_sql, is_constant};
use crate::masking::equality_filters::{BUILTIN_SCHEMA, find_equality};
use crate::masking::safe_views::sealed_read_sql;
use crate::names::search_path::NameContext;
use crate::syntax_tree::parse;

/// The findings of a check that passed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckedRewrite {
    /// True if the SQL reads a masked column: to compute its mask, to keep its value, for a `Match`, or in a safe view.
    pub reads_real_values: bool,
}

/// The reason why SQL must not be forwarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RewriteFault {
    /// The SQL exceeds this limit of the analysis.
    TooLarge(String),
    /// The SQL does something that was not decided. This is a bug in Writ.
    Mismatch(String),
}

impl From<OpaqueReason> for RewriteFault {
    fn from(reason: OpaqueReason) -> Self {
        match reason {
            OpaqueReason::Limit(limit) => Self::TooLarge(limit),
            // The parser's message can quote a literal.
            _ => Self::Mismatch("it cannot be analyzed".to_owned()),
        }
    }
}

/// The decision that the SQL to send must stay within.
pub(crate) struct RewriteCheck<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) names: &'a NameContext,
    pub(crate) masks: &'a ColumnMasks,
    /// The relations that the client's SQL names.
    pub(crate) relations: &'a BTreeSet<NamedRelation>,
}

impl<'a> RewriteCheck<'a> {
    /// Returns `None` if the definitions of the views do not fit on this stack.
    pub(crate) fn run(&self, sql: &str) -> Option<Result<CheckedRewrite, RewriteFault>> {
        let mut tree = match parse::parse(sql) {
            Ok(tree) => tree,
            Err(reason) => return Some(Err(reason.into())),
        };

        let mut walk = Analyzer::new(self.catalog, self.names, None);
        walk.resolver.checks_rewrite = true;
        walk.collector.references = Some(ColumnReferences::default());
        for statement in tree.stmts.iter_mut().filter_map(|raw| raw.stmt.as_deref_mut()) {
            walk.collector.facts.statements += 1;
            walk.analyze_statement(statement);
        }

        (!walk.resolver.too_deep).then(|| self.judge(sql, walk))
    }

    fn judge(&self, sql: &str, mut walk: Analyzer<'a>) -> Result<CheckedRewrite, RewriteFault> {
        let mut reasons = walk.collector.facts.opaque.iter();
        if let Some(limit) = reasons.find(|it| matches!(it, OpaqueReason::Limit(_))) {
            return Err(limit.clone().into());
        }
        if walk.collector.named_relations != *self.relations {
            return Err(RewriteFault::Mismatch("it names other relations".to_owned()));
        }
        if self.masks.is_empty() {
            return Ok(CheckedRewrite::default());
        }

        let references = walk.collector.references.take().unwrap_or_default();
        let mut reads_safe_view = false;
        for (oid, locations) in &references.views {
            let Some(view) = self.catalog.relation_by_oid(*oid) else { continue };
            if view.kind == RelationKind::View && self.masks.is_safe_view(view.oid) {
                self.check_reads_are_sealed(sql, view, locations)?;
                reads_safe_view = true;
            } else if self.shows_masked_data(view, &walk.resolver, &walk.code) {
                return Err(mismatch(view, "reads masked columns"));
            }
        }

        walk.rewriter.masks = Some(self.masks);
        let checked = self.check_reads(sql, &references, &mut walk)?;
        Ok(CheckedRewrite { reads_real_values: checked.reads_real_values || reads_safe_view })
    }

    /// Verifies that `sql` names a safe view only inside the query that seals it off. `locations` are those of its name.
    fn check_reads_are_sealed(
        &self,
        sql: &str,
        view: &Relation,
        locations: &[i32],
    ) -> Result<(), RewriteFault> {
        let sealed_read = parse::print(parse::parse(&sealed_read_sql(view, self.catalog))?)?;
        let ranges: Vec<Range<usize>> = sql
            .match_indices(&sealed_read)
            .map(|(start, text)| start..start + text.len())
            .collect();

        let is_sealed = |location: &i32| {
            usize::try_from(*location)
                .is_ok_and(|offset| ranges.iter().any(|range| range.contains(&offset)))
        };
        if locations.iter().all(is_sealed) {
            Ok(())
        } else {
            Err(mismatch(view, "is read directly"))
        }
    }

    fn shows_masked_data(
        &self,
        view: &Relation,
        resolver: &NameResolver<'_>,
        code: &CodeTracker,
    ) -> bool {
        !view.is_system()
            && resolver.view_exposes_masked(view, self.masks, code)
            && (view.kind == RelationKind::View
                || resolver.must_refuse_matview(view, self.masks, code))
    }

    /// Verifies that the rewritten `sql`, which is about to go to the server, exposes no real value
    /// of a masked column. `references` lists every column read that a fresh analysis found in it.
    ///
    /// Fails on the first masked column that is read without a valid reason. On success, the result
    /// says whether the SQL reads any real value at all.
    fn check_reads(
        &self,
        sql: &str,
        references: &ColumnReferences,
        walk: &mut Analyzer<'_>,
    ) -> Result<CheckedRewrite, RewriteFault> {
        let mut finder = MaskFinder { sql, tokens: None, found: BTreeMap::new() };
        let mut mask_cache = BTreeMap::new();
        let mut checked = CheckedRewrite::default();

        for read in &references.reads {
            let Some(relation) = self.catalog.relation_by_oid(read.oid) else { continue };

            // Look up the relation's masks once. A view that is the target of a write also has the
            // masks of its base columns.
            let is_view_target = read.is_target && relation.kind == RelationKind::View;
            let cache_key = (read.oid, read.only, is_view_target);
            let masks = mask_cache.entry(cache_key).or_insert_with(|| {
                if is_view_target {
                    walk.write_target_masks(relation)
                } else {
                    effective_column_masks(self.catalog, self.masks, relation, read.only)
                }
            });

            for column in &read.columns {
                let Some(mask) = masks.get(column) else { continue };
                let masked = MaskedColumn { relation, name: column, mask };

                // There are three valid reasons: the reference keeps the column's old value in an
                // UPDATE, is in an equality filter that policy permits (a match), or is part of the
                // expression that computes the mask. An implicit read, by a join or COPY, has no
                // reference and never qualifies.
                let is_allowed = match &read.reference {
                    Some(reference) => {
                        self.is_guard_or_match(references, read, masked)
                            || finder.is_inside_mask(reference, masked)
                    }
                    None => false,
                };
                if !is_allowed {
                    let problem = format!("is read without the mask of {column}");
                    return Err(mismatch(relation, &problem));
                }
                checked.reads_real_values = true;
            }
        }
        Ok(checked)
    }

    fn is_guard_or_match(
        &self,
        references: &ColumnReferences,
        read: &DirectRead,
        masked: MaskedColumn<'_>,
    ) -> bool {
        let Some(WrittenReference { location, .. }) = &read.reference else { return false };
        if references.guards.contains(location) {
            return read.is_target && !is_constant(masked.mask);
        }

        let may_match = |member: &&Relation| {
            self.masks.may_match_real_values(&ColumnRef {
                schema: member.schema.clone(),
                relation: member.name.clone(),
                column: masked.name.to_owned(),
            })
        };
        let Some(schema) = references.equalities.get(location) else { return false };
        let column = masked.relation.column(masked.name);
        let own_equality = column.and_then(|it| find_equality(&it.type_name, self.catalog));
        (schema == BUILTIN_SCHEMA || own_equality.is_some_and(|it| it.schema == schema))
            && crate::names::scope::relatives_sharing_rows(self.catalog, masked.relation, read.only)
                .iter()
                .any(may_match)
    }
}

/// A relation, the name of one of its columns, and that column's mask.
#[derive(Clone, Copy)]
struct MaskedColumn<'a> {
    relation: &'a Relation,
    name: &'a str,
    mask: &'a ColumnMask,
}

fn mismatch(relation: &Relation, fault: &str) -> RewriteFault {
    RewriteFault::Mismatch(format!("{}.{} {fault}", relation.schema, relation.name))
}

/// Finds the expressions of masks in SQL, by comparing their tokens.
struct MaskFinder<'s> {
    sql: &'s str,
    /// The tokens of `sql`, once they are needed.
    tokens: Option<Vec<ScanToken>>,
    /// The byte range of the mask that was last found, by relation and column.
    found: BTreeMap<(u32, String), Range<i32>>,
}

impl MaskFinder<'_> {
    /// Returns true if the tokens around `reference` are exactly those of the column's mask.
    fn is_inside_mask(&mut self, reference: &WrittenReference, masked: MaskedColumn<'_>) -> bool {
        let key = (masked.relation.oid, masked.name.to_owned());
        if self.found.get(&key).is_some_and(|range| range.contains(&reference.location)) {
            return true;
        }

        let Some(range) = self.find_mask(reference, masked) else { return false };
        self.found.insert(key, range);
        true
    }

    /// Checks whether a `reference` to a masked column in rewritten SQL is part of the expression
    /// that masks that column, and so exposes nothing. Returns the byte range of that expression,
    /// or `None` if there is none.
    ///
    /// The expected expression is generated again, and compared token by token with the SQL around
    /// the reference.
    fn find_mask(
        &mut self,
        reference: &WrittenReference,
        masked: MaskedColumn<'_>,
    ) -> Option<Range<i32>> {
        // Build the column's mask, and print it as the rewrite would.
        let column = masked.relation.column(masked.name)?;
        let column_sql = quote_reference(&reference.parts);
        let expression = computed_mask_sql(column, masked.mask, &column_sql)?;
        let tree = parse::parse(&format!("SELECT {expression}")).ok()?;
        let printed = writ_postgres_tree::print(&tree).ok()?;
        let printed_tokens = pg_query::scan_tokens(&printed).ok()?;

        // The first token is the SELECT that was added above.
        let mask_words: Vec<Option<&str>> =
            printed_tokens.iter().skip(1).map(|token| token_text(&printed, token)).collect();

        // Locate the reference among the tokens of the SQL, which is scanned on first use.
        let sql = self.sql;
        let tokens =
            self.tokens.get_or_insert_with(|| pg_query::scan_tokens(sql).unwrap_or_default());
        let reference_index =
            tokens.binary_search_by_key(&reference.location, |token| token.start).ok()?;

        // The reference may be any token of the mask, so try each window that contains it.
        let earliest_start = (reference_index + 1).saturating_sub(mask_words.len());
        for start in earliest_start..=reference_index {
            let Some(window) = tokens.get(start..start + mask_words.len()) else { continue };
            let words = window.iter().map(|token| token_text(sql, token));
            if words.eq(mask_words.iter().copied()) {
                let first = window.first()?;
                let last = window.last()?;
                return Some(first.start..last.end);
            }
        }
        None
    }
}

fn token_text<'s>(sql: &'s str, token: &ScanToken) -> Option<&'s str> {
    sql.get(usize::try_from(token.start).ok()?..usize::try_from(token.end).ok()?)
}
