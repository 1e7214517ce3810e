//! Works out from recorded statements which of them did not commit.

use std::collections::BTreeMap;

use writ_model::approval::deployment::RecordedQuery;

use super::normalize::normalize_statements;

#[derive(Default)]
struct OpenTransaction {
    queries: Vec<usize>,
    /// Each savepoint's name, and the number of queries before it.
    savepoints: Vec<(String, usize)>,
}

/// Returns a remark for each query whose explicit transaction did not commit, by its position. `queries` are in order.
#[must_use]
pub fn annotate_uncommitted_queries<'r>(
    queries: impl Iterator<Item = RecordedQuery<'r>>,
) -> BTreeMap<usize, &'static str> {
    let mut open = BTreeMap::<&str, OpenTransaction>::new();
    let mut undone = Vec::new();
    let mut unsure = Vec::new();

    for (position, query) in queries.enumerate() {
        let statements: Vec<String> = normalize_statements(query.text).map_or_else(
            |_| vec![String::new()],
            |all| all.into_iter().map(|it| it.words.to_ascii_lowercase()).collect(),
        );

        // The record does not say whether the error came before or after a COMMIT in the middle.
        if !query.sqlstate.is_empty()
            && statements
                .iter()
                .rev()
                .skip(1)
                .any(|it| it.starts_with("commit\0") || it.starts_with("end\0"))
        {
            unsure.extend(
                open.remove(query.session)
                    .into_iter()
                    .flat_map(|it| it.queries)
                    .map(|it| (it, "may have committed")),
            );
            unsure.push((position, "failed, part may have committed"));
            continue;
        }

        for statement in statements {
            let words: Vec<&str> = statement.split_terminator('\0').collect();
            if matches!(words[..], ["begin" | "start", ..]) {
                open.entry(query.session).or_default();
                continue;
            }

            let Some(own) = open.get_mut(query.session) else { continue };
            match words[..] {
                ["savepoint", name] => own.savepoints.push((name.to_owned(), own.queries.len())),
                ["release", .., name] if query.sqlstate.is_empty() => {
                    let found = own.savepoints.iter().rposition(|it| it.0 == name);
                    own.savepoints.truncate(found.unwrap_or(usize::MAX));
                }
                ["rollback", .., "to" | "savepoint", name] => {
                    let found = own.savepoints.iter().rposition(|it| it.0 == name);
                    own.savepoints.truncate(found.map_or(usize::MAX, |it| it + 1));
                    let kept = found.and(own.savepoints.last()).map_or(0, |it| it.1);
                    undone.extend(own.queries.drain(kept.min(own.queries.len())..));
                }
                [verb @ ("commit" | "end" | "rollback" | "abort"), ..] => {
                    let commits = matches!(verb, "commit" | "end")
                        && query.sqlstate.is_empty()
                        && query.command_tag != "ROLLBACK";
                    let ended = std::mem::take(own);
                    if !commits {
                        undone.extend(ended.queries);
                    }
                    if !words.ends_with(&["and", "chain"]) {
                        open.remove(query.session);
                    }
                }
                _ => own.queries.extend(query.sqlstate.is_empty().then_some(position)),
            }
        }
    }

    let left_open = open.into_values().flat_map(|it| it.queries).map(|it| (it, "no commit seen"));
    undone.into_iter().map(|it| (it, "rolled back")).chain(left_open).chain(unsure).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_skips_savepoints_that_no_longer_exist() {
        for removal in ["RELEASE s", "ROLLBACK TO t"] {
            let texts = [
                "BEGIN; SAVEPOINT s",
                "TRUNCATE a",
                "SAVEPOINT t; SAVEPOINT s",
                removal,
                "ROLLBACK TO s; COMMIT",
            ];
            let queries = texts.map(|text| RecordedQuery {
                session: "a",
                text,
                command_tag: "",
                sqlstate: "",
            });
            assert_eq!(
                annotate_uncommitted_queries(queries.into_iter()),
                [(1, "rolled back")].into(),
                "{removal}"
            );
        }
    }

    #[test]
    fn a_failed_query_with_a_commit_in_the_middle_is_flagged_as_uncertain() {
        let failed = |text| {
            annotate_uncommitted_queries(
                [RecordedQuery { session: "a", text, command_tag: "", sqlstate: "22012" }]
                    .into_iter(),
            )
            .len()
        };
        assert_eq!(
            (failed("BEGIN; TRUNCATE t; COMMIT; SELECT 1/0"), failed("BEGIN; SELECT 1/0; COMMIT")),
            (1, 0)
        );
    }

    #[test]
    fn uncommitted_queries_are_tracked_per_session() {
        let queries = [
            ("a", "BEGIN; TRUNCATE t"),
            ("b", "BEGIN"),
            ("b", "SAVEPOINT s"),
            ("b", "TRUNCATE u"),
            ("b", "ROLLBACK TO s"),
            ("b", "TRUNCATE v"),
            ("b", "COMMIT"),
        ];
        let queries = queries.map(|(session, text)| RecordedQuery {
            session,
            text,
            command_tag: "",
            sqlstate: "",
        });
        assert_eq!(
            annotate_uncommitted_queries(queries.into_iter()),
            [(0, "no commit seen"), (3, "rolled back")].into()
        );
    }
}
