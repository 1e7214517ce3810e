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

/// Returns a remark for each query whose explicit transaction did not commit, by its position.
/// `queries` are in order.
#[must_use]
pub fn annotate_uncommitted_queries<'r>(
    queries: impl Iterator<Item = RecordedQuery<'r>>,
) -> BTreeMap<usize, &'static str> {
    let mut replay = Replay::default();
    for (position, query) in queries.enumerate() {
        replay.replay_query(position, query);
    }
    replay.into_remarks()
}

/// The state of a replay of recorded queries. A query is identified by its position.
#[derive(Default)]
struct Replay<'r> {
    /// The open transaction of each session.
    transactions: BTreeMap<&'r str, OpenTransaction>,
    rolled_back: Vec<usize>,
    /// The queries that may have committed, each with its remark.
    uncertain: Vec<(usize, &'static str)>,
}

impl<'r> Replay<'r> {
    /// Replays a query's statements on the transaction of its session.
    fn replay_query(&mut self, position: usize, query: RecordedQuery<'r>) {
        let statements = lowercase_statements(query.text);
        let has_failed = !query.sqlstate.is_empty();

        // The record does not say whether the error came before or after a COMMIT in the middle.
        if has_failed && commits_before_last_statement(&statements) {
            if let Some(transaction) = self.transactions.remove(query.session) {
                for earlier in transaction.queries {
                    self.uncertain.push((earlier, "may have committed"));
                }
            }
            self.uncertain.push((position, "failed, part may have committed"));
            return;
        }

        for statement in statements {
            let words: Vec<&str> = statement.split_terminator('\0').collect();
            self.replay_statement(&words, position, query);
        }
    }

    /// Replays one statement from the audit log, to work out which queries were later rolled back.
    /// Each session's open transaction lists its queries. A rollback moves them to
    /// `self.rolled_back`.
    ///
    /// `words` are the statement's lower-case tokens. It is part of `query`, which is identified by
    /// its `position` in the log.
    fn replay_statement(&mut self, words: &[&str], position: usize, query: RecordedQuery<'r>) {
        if matches!(words, ["begin" | "start", ..]) {
            self.transactions.entry(query.session).or_default();
            return;
        }

        // Only explicit transactions are tracked, so a statement outside one is ignored.
        let Some(transaction) = self.transactions.get_mut(query.session) else { return };
        let has_failed = !query.sqlstate.is_empty();
        match *words {
            // A savepoint remembers how many queries came before it.
            ["savepoint", name] => {
                transaction.savepoints.push((name.to_owned(), transaction.queries.len()));
            }
            ["release", .., name] if !has_failed => release_savepoint(transaction, name),
            ["rollback", .., "to" | "savepoint", name] => {
                roll_back_to_savepoint(transaction, name, &mut self.rolled_back);
            }
            [verb @ ("commit" | "end" | "rollback" | "abort"), ..] => {
                // The server answers the COMMIT of an aborted transaction with ROLLBACK.
                let commits = matches!(verb, "commit" | "end")
                    && !has_failed
                    && query.command_tag != "ROLLBACK";
                let ended = std::mem::take(transaction);
                if !commits {
                    self.rolled_back.extend(ended.queries);
                }
                // AND CHAIN starts a new transaction at once.
                if !words.ends_with(&["and", "chain"]) {
                    self.transactions.remove(query.session);
                }
            }
            // A failed statement has nothing to roll back. Any other joins the transaction.
            _ if has_failed => {}
            _ => transaction.queries.push(position),
        }
    }

    /// Returns the remarks by position. If a query has several, the one inserted last is kept.
    fn into_remarks(self) -> BTreeMap<usize, &'static str> {
        let mut remarks = BTreeMap::new();
        for position in self.rolled_back {
            remarks.insert(position, "rolled back");
        }
        for position in self.transactions.into_values().flat_map(|transaction| transaction.queries)
        {
            remarks.insert(position, "no commit seen");
        }
        remarks.extend(self.uncertain);
        remarks
    }
}

/// Returns the words of each statement in lower case. Text that does not parse is one empty statement.
fn lowercase_statements(text: &str) -> Vec<String> {
    let Ok(statements) = normalize_statements(text) else { return vec![String::new()] };
    statements.iter().map(|statement| statement.words.to_ascii_lowercase()).collect()
}

/// Returns true if a statement other than the last one is a COMMIT.
fn commits_before_last_statement(statements: &[String]) -> bool {
    let Some((_, earlier)) = statements.split_last() else { return false };
    earlier.iter().any(|words| words.starts_with("commit\0") || words.starts_with("end\0"))
}

/// Forgets the savepoint `name` and all later ones.
fn release_savepoint(transaction: &mut OpenTransaction, name: &str) {
    if let Some(index) = transaction.savepoints.iter().rposition(|(saved, _)| saved == name) {
        transaction.savepoints.truncate(index);
    }
}

/// Moves the queries since the savepoint `name` to `undone`, or all of them if it is unknown.
fn roll_back_to_savepoint(transaction: &mut OpenTransaction, name: &str, undone: &mut Vec<usize>) {
    let mut kept_count = 0;
    if let Some(index) = transaction.savepoints.iter().rposition(|(saved, _)| saved == name) {
        transaction.savepoints.truncate(index + 1);
        kept_count = transaction.savepoints.last().map_or(0, |(_, query_count)| *query_count);
    }
    let first_undone = kept_count.min(transaction.queries.len());
    undone.extend(transaction.queries.drain(first_undone..));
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
