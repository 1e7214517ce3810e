//! Checks that a PL/pgSQL body uses only cursors that it opened itself.
//!
//! A cursor variable holds the name of a portal. By assigning another name, a function could run a
//! portal that was bound or declared elsewhere, without a decision, or replace that portal (E1).

use std::collections::BTreeSet;

use serde_json::Value as Json;

/// The numbers of the cursor variables that are certainly open.
type OpenCursorVariables = BTreeSet<u64>;

/// Returns true if every FETCH, MOVE and CLOSE in a parsed body follows an OPEN of the same
/// variable, with no assignment in between.
pub(crate) fn uses_only_own_cursors(function: &Json) -> bool {
    statements_use_own_cursors(function, &mut OpenCursorVariables::new())
}

/// Reads a numeric field, which the parser omits if it is 0.
fn numeric_field(fields: &Json, name: &str) -> u64 {
    fields.get(name).and_then(Json::as_u64).unwrap_or_default()
}

/// The statement in a node, with its name.
fn as_statement(node: &Json) -> Option<(&str, &Json)> {
    let (name, fields) = node.as_object()?.iter().next()?;
    Some((name.as_str(), fields))
}

/// Checks statements in order. Returns false if one may use a cursor that the body did not open.
fn statements_use_own_cursors(node: &Json, opened: &mut OpenCursorVariables) -> bool {
    match node {
        Json::Array(all) => all.iter().all(|one| statement_uses_own_cursors(one, opened)),
        _ => statement_uses_own_cursors(node, opened),
    }
}

fn statement_uses_own_cursors(node: &Json, opened: &mut OpenCursorVariables) -> bool {
    let Some((name, fields)) = as_statement(node) else { return true };
    match name {
        "PLpgSQL_stmt_open" => {
            opened.insert(numeric_field(fields, "curvar"));
            true
        }
        "PLpgSQL_stmt_fetch" | "PLpgSQL_stmt_close" => {
            let is_open = opened.contains(&numeric_field(fields, "curvar"));
            forget_reassigned_cursors(fields, opened);
            is_open
        }
        "PLpgSQL_stmt_block" if fields.get("exceptions").is_none() && !contains_exit(fields) => {
            fields.get("body").is_none_or(|body| statements_use_own_cursors(body, opened))
        }
        _ => {
            // Nested statements may run repeatedly or not at all. They start with the cursors that
            // stay open in every case, and their OPENs do not count afterwards.
            forget_reassigned_cursors(node, opened);
            nested_blocks_use_own_cursors(fields, opened)
        }
    }
}

/// Returns true if a block contains an EXIT, which may leave it early.
fn contains_exit(fields: &Json) -> bool {
    match fields {
        Json::Array(all) => all.iter().any(contains_exit),
        Json::Object(fields) => {
            fields.contains_key("PLpgSQL_stmt_exit") || fields.values().any(contains_exit)
        }
        _ => false,
    }
}

/// Checks each list of statements nested in `fields`.
fn nested_blocks_use_own_cursors(fields: &Json, opened: &OpenCursorVariables) -> bool {
    match fields {
        Json::Array(_) => statements_use_own_cursors(fields, &mut opened.clone()),
        Json::Object(fields) => {
            fields.values().all(|value| nested_blocks_use_own_cursors(value, opened))
        }
        _ => true,
    }
}

/// Removes from `opened` the variables that a statement or its children assign, because they may
/// now name any portal.
fn forget_reassigned_cursors(fields: &Json, opened: &mut OpenCursorVariables) {
    match fields {
        Json::Array(all) => all.iter().for_each(|one| forget_reassigned_cursors(one, opened)),
        Json::Object(fields) => {
            for (name, value) in fields {
                match value.as_u64() {
                    Some(number) if matches!(name.as_str(), "varno" | "target") => {
                        opened.remove(&number);
                    }
                    _ => forget_reassigned_cursors(value, opened),
                }
            }

            // The first variable's number is left out.
            let sets_first = fields.contains_key("PLpgSQL_stmt_assign")
                || fields.contains_key("PLpgSQL_diag_item")
                || fields.contains_key("PLpgSQL_row");
            if sets_first {
                opened.remove(&0);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(declared: &str, body: &str) -> bool {
        let text = format!(
            "CREATE FUNCTION f(a text, k refcursor) RETURNS text LANGUAGE plpgsql AS $$DECLARE r record; n int; {declared} BEGIN {body} RETURN 1; END$$"
        );
        uses_only_own_cursors(
            &pg_query::parse_plpgsql(&text).unwrap_or_else(|e| panic!("{text}: {e}")),
        )
    }

    #[test]
    fn cursors_opened_by_the_body_are_accepted() {
        for (declared, body) in [
            ("c refcursor;", "OPEN c FOR SELECT 1; FETCH c INTO r; CLOSE c;"),
            (
                "c CURSOR FOR SELECT 1;",
                "OPEN c; LOOP FETCH c INTO n; EXIT WHEN NOT found; END LOOP; CLOSE c;",
            ),
            ("c CURSOR FOR SELECT 1;", "FOR r IN c LOOP n := 1; END LOOP;"),
            (
                "c refcursor := 'mine';",
                "OPEN c FOR SELECT 1; BEGIN MOVE NEXT FROM c; END; FETCH c INTO r;",
            ),
            ("c refcursor;", "IF a = 'x' THEN OPEN c FOR SELECT 1; FETCH c INTO r; END IF;"),
        ] {
            assert!(is_accepted(declared, body), "{declared} {body}");
        }
    }

    #[test]
    fn unopened_or_reassigned_cursors_are_rejected() {
        for (declared, body) in [
            ("c refcursor := $1;", "FETCH c INTO r;"),
            ("", "FETCH k INTO r;"),
            ("", "CLOSE k; OPEN k FOR SELECT 1;"),
            // Its name is the variable's, where the server is older.
            ("c CURSOR FOR SELECT 1;", "FETCH c INTO r;"),
            ("c refcursor;", "OPEN c FOR SELECT 1; c := a; FETCH c INTO r;"),
            ("c refcursor;", "OPEN c FOR SELECT 1; SELECT a INTO c; FETCH c INTO r;"),
            (
                "c refcursor;",
                "OPEN c FOR SELECT 1; IF a = 'x' THEN c := a; END IF; FETCH c INTO r;",
            ),
            ("c refcursor;", "IF a = 'x' THEN OPEN c FOR SELECT 1; END IF; FETCH c INTO r;"),
            (
                "c refcursor;",
                "OPEN c FOR SELECT 1; FOR n IN 1..2 LOOP FETCH c INTO r; c := a; END LOOP;",
            ),
            (
                "c refcursor;",
                "BEGIN OPEN c FOR SELECT 1; EXCEPTION WHEN others THEN NULL; END; FETCH c INTO r;",
            ),
            ("c refcursor;", "OPEN c FOR SELECT 1; FETCH c INTO c; MOVE NEXT FROM c;"),
            (
                "c refcursor := a;",
                "<<b>> BEGIN EXIT b; OPEN c FOR SELECT 1; END b; FETCH c INTO r;",
            ),
            (
                "c refcursor := a;",
                "<<b>> BEGIN LOOP EXIT b WHEN a = 'x'; END LOOP; OPEN c FOR SELECT 1; END b; FETCH c INTO r;",
            ),
        ] {
            assert!(!is_accepted(declared, body), "{declared} {body}");
        }
    }
}
