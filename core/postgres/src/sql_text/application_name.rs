//! Rewrites `SET application_name` so that the new name keeps the prefix that identifies the
//! principal.

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::label::{APPLICATION_NAME, LabelText};
use writ_model::{Catalog, OpaqueReason};

use crate::analyzer::Analyzer;
use crate::resolve::qualify;
use crate::syntax_tree::parse;
use crate::{Analysis, NameContext};

impl Analysis {
    /// Returns true if the query string changes `application_name`.
    #[must_use]
    pub fn sets_application_name(&self) -> bool {
        self.facts.settings.contains(APPLICATION_NAME)
    }

    /// Returns the SQL with `label` in front of each name that it sets. Returns `None` if the SQL
    /// only resets the name to its initial value, which already has the label.
    ///
    /// Fails if a name is set in any other way than by a top-level SET with a constant. The
    /// statement must not run then.
    pub fn sql_with_labelled_app_name(
        &self,
        catalog: &Catalog,
        names: &NameContext,
        label: &LabelText,
    ) -> Result<Option<String>, OpaqueReason> {
        parse::with_enough_stack(&self.text, 0, || {
            let qualified = qualify::insert_qualifiers(&self.text, &self.qualifiers);
            let labelled = label_application_names(&qualified, catalog, names, label)?;
            Ok(Some(labelled))
        })
    }
}

fn is_application_name(set: &pb::VariableSetStmt) -> bool {
    set.name.eq_ignore_ascii_case(APPLICATION_NAME)
}

fn unsupported_change_error() -> OpaqueReason {
    OpaqueReason::Session(format!("{APPLICATION_NAME} can only be changed by SET with a constant"))
}

/// Prefixes the value of a SET with the label. Returns false if the statement has no value.
fn prepend_label(set: &mut pb::VariableSetStmt, label: &LabelText) -> Result<bool, OpaqueReason> {
    if set.kind() != pb::VariableSetKind::VarSetValue {
        return Ok(false);
    }
    let [value] = set.args.as_mut_slice() else { return Err(unsupported_change_error()) };
    match value.node.as_mut() {
        Some(NodeEnum::AConst(pb::AConst { val: Some(pb::a_const::Val::Sval(text)), .. })) => {
            text.sval = label.application_name(&text.sval);
            Ok(true)
        }
        _ => Err(unsupported_change_error()),
    }
}

/// Rewrites each `SET application_name` in `text` to put `label` in front of the new name. The
/// label identifies the user on the server, so a client must not be able to remove it.
///
/// Returns the new SQL, or `None` if nothing changes. Fails if the name is set in any other way,
/// such as by `set_config`.
fn label_application_names(
    text: &str,
    catalog: &Catalog,
    names: &NameContext,
    label: &LabelText,
) -> Result<Option<String>, OpaqueReason> {
    let mut tree = parse::parse(text)?;

    // Each top-level SET of the name gets the label. All other statements are analysed, only to
    // learn which settings they change.
    let mut analyzer = Analyzer::new(catalog, names, None);
    let mut is_changed = false;
    for raw_statement in &mut tree.stmts {
        let Some(statement) = raw_statement.stmt.as_deref_mut() else { continue };
        match statement.node.as_mut() {
            Some(NodeEnum::VariableSetStmt(set)) if is_application_name(set) => {
                is_changed |= prepend_label(set, label)?;
            }
            _ => analyzer.analyze_statement(statement),
        }
    }

    // A name that one of the other statements sets would have no label.
    let facts = &analyzer.collector.facts;
    if facts.settings.contains(APPLICATION_NAME) {
        return Err(unsupported_change_error());
    }
    if !is_changed {
        return Ok(None);
    }

    // A tree in which the analysis found invalid syntax cannot be printed safely.
    for reason in &facts.opaque {
        if matches!(reason, OpaqueReason::Syntax(_)) {
            return Err(reason.clone());
        }
    }
    parse::print(tree).map(Some)
}
