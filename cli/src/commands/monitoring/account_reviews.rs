//! `writ reviews accounts`: an account review, in which an administrator keeps or disables each
//! account and signs off on the list as it was shown.

use std::collections::BTreeMap;
use std::io::{self, BufRead, IsTerminal, Write};
use std::path::Path;

use writ_policy::declarations::{Declarations, read_declarations};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::client;
use crate::commands::databases::print_submit_result;
use crate::commands::policy::files::fetch_active;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::{print_note, say};
use crate::settings::ClientSettings;

/// Maximum number of accounts in one review command.
const ACCOUNTS_PER_COMMAND_MAX: usize = 1_000;

/// The header of the CSV template. The `groups` column is informational, and also has a service's declared access.
const CSV_HEADER: &str = "who,answer,why,groups";

/// The reviewer's decision on one account.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ReviewAnswer {
    keep: bool,
    note: String,
}

/// Parses answers, one per line: principal, `keep` or `disable`, and a reason. Skips the header and
/// lines without an answer.
fn parse_answers(text: &str) -> Result<BTreeMap<String, ReviewAnswer>> {
    // A spreadsheet may start the file with a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    let has_groups_column = text.starts_with(CSV_HEADER);

    let mut answers = BTreeMap::new();
    for (index, line) in text.lines().enumerate() {
        let number = index + 1;
        let mut cells = line.splitn(3, ',').map(str::trim);
        let id = cells.next().unwrap_or_default();
        let answer = cells.next().unwrap_or_default();
        let remaining_cells = cells.next().unwrap_or_default();

        // The reason may contain commas. The form's last column lists the groups, and is ignored.
        let reason_cell = match remaining_cells.rsplit_once(',') {
            Some((reason, _groups)) if has_groups_column => reason,
            _ => remaining_cells,
        };
        let note = reason_cell.trim().trim_matches('"').to_owned();

        let keep = match answer {
            "keep" => true,
            "disable" => false,
            // The line has no answer, or is the header.
            "" | "answer" => continue,
            other => {
                return Err(Failure::usage(format!(
                    "invalid answer `{other}` in line {number}; use keep or disable"
                )));
            }
        };

        let earlier_answer = answers.insert(id.to_owned(), ReviewAnswer { keep, note });
        if earlier_answer.is_some() {
            return Err(Failure::usage(format!("{id} has two answers")));
        }
    }

    Ok(answers)
}

fn prompt_line(question: &str) -> Result<String> {
    let failed = |error: io::Error| Failure::other(format!("could not read the answer: {error}"));
    eprint!("{question} ");
    io::stderr().flush().map_err(failed)?;
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line).map_err(failed)?;
    Ok(line.trim().to_owned())
}

/// Returns what is declared for a service, such as `sees:pii.*`. No group shows that access.
fn declared_access(account: &v1::Principal, declarations: &Declarations) -> Vec<String> {
    let Some(declaration) = declarations.get(&account.id) else { return Vec::new() };
    let seen = declaration.sees.iter().map(|tag| format!("sees:{tag}"));
    let owned = declaration.owns.iter().map(|schema| format!("owns:{schema}"));
    seen.chain(owned).collect()
}

fn describe_account(account: &v1::Principal, declarations: &Declarations) -> String {
    let groups = match account.groups.as_slice() {
        [] => "no groups".to_owned(),
        groups => format!("in {}", groups.join(", ")),
    };

    let mut parts = vec![groups];
    parts.extend(declared_access(account, declarations));
    if !account.on_behalf_of.is_empty() {
        parts.push(format!("acts for {}", account.on_behalf_of));
    }
    format!("{}: {}", account.id, parts.join(", "))
}

/// Returns the delegation chain of `id`: the account itself, the principal it acts for, and so on.
fn delegation_chain<'a>(
    everyone: &'a [v1::Principal],
    id: &'a str,
) -> impl Iterator<Item = &'a str> {
    let behind = move |id: &&'a str| {
        let account = everyone.iter().find(|account| account.id == *id)?;
        Some(account.on_behalf_of.as_str()).filter(|behind| !behind.is_empty())
    };
    std::iter::successors(Some(id), behind).take(everyone.len())
}

/// Returns the enabled accounts that `me` may review. This excludes `me`, the principals it acts
/// for, and those that act for it.
fn reviewable_accounts(everyone: &[v1::Principal], me: &str) -> Vec<v1::Principal> {
    let is_others = |account: &&v1::Principal| {
        !delegation_chain(everyone, &account.id).any(|id| id == me)
            && !delegation_chain(everyone, me).any(|id| id == account.id)
    };
    everyone.iter().filter(|account| !account.disabled).filter(is_others).cloned().collect()
}

/// Prompts for a decision on each account. An empty answer skips the account.
fn prompt_for_answers(
    accounts: &[v1::Principal],
    declarations: &Declarations,
) -> Result<BTreeMap<String, ReviewAnswer>> {
    let mut answers = BTreeMap::new();
    for account in accounts {
        let Some(keep) = prompt_to_keep(&describe_account(account, declarations))? else {
            continue;
        };
        // Only disabling an account needs a reason.
        let note = if keep { String::new() } else { prompt_line("  why?")? };
        answers.insert(account.id.clone(), ReviewAnswer { keep, note });
    }

    // The reviewer confirms the answers as a whole. Without any, there is nothing to sign.
    let count = answers.len();
    let disabled = answers.values().filter(|answer| !answer.keep).count();
    let question = format!("Sign off on {count} accounts, {disabled} of them disabled? [yes/no]");
    let is_confirmed = count > 0 && prompt_line(&question)? == "yes";
    if !is_confirmed {
        return Err(Failure::other("nothing was signed"));
    }

    Ok(answers)
}

/// Asks whether to keep the account with this `description`, until the reply is valid. Returns `None` to decide later.
fn prompt_to_keep(description: &str) -> Result<Option<bool>> {
    let question = format!("{description} [keep/disable/later]");
    loop {
        let reply = prompt_line(&question)?;
        match reply.as_str() {
            "k" | "keep" => return Ok(Some(true)),
            "d" | "disable" => return Ok(Some(false)),
            "" | "l" | "later" => return Ok(None),
            _ => {}
        }
    }
}

/// Runs a review. The answers come from `answers_file`, or else from prompts on the terminal.
pub(crate) async fn run(
    settings: &ClientSettings,
    answers_file: Option<&Path>,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let caller = admin.who_am_i(v1::Empty {}).await?.into_inner();
    let reviewer_id = caller.principal.unwrap_or_default().id;
    let everyone = admin.list_identities(v1::Empty {}).await?.into_inner().principals;
    let accounts = reviewable_accounts(&everyone, &reviewer_id);
    let declarations = read_declarations(&fetch_active(&mut admin).await?);

    // Without a file or a terminal, print a form to fill in.
    if answers_file.is_none() && !io::stdin().is_terminal() {
        say!("{CSV_HEADER}");
        for account in &accounts {
            let access = [account.groups.clone(), declared_access(account, &declarations)].concat();
            say!("{},,,{}", account.id, access.join(" "));
        }
        return Ok(CommandOutcome::Done);
    }

    let answers = match answers_file {
        Some(path) => {
            let text = std::fs::read_to_string(path).map_err(|error| file_error(path, error))?;
            parse_answers(&text)?
        }
        None => prompt_for_answers(&accounts, &declarations)?,
    };
    let reviewed = pair_with_answers(accounts, answers)?;
    let reply = submit_review(settings, &reviewed).await?;

    let message = format!("you signed off on {} accounts", reviewed.len());
    print_submit_result(settings, &message, reply)
}

/// Pairs each account with its answer. Fails if an answer is for none of the `accounts`.
fn pair_with_answers(
    accounts: Vec<v1::Principal>,
    mut answers: BTreeMap<String, ReviewAnswer>,
) -> Result<Vec<v1::ReviewedAccount>> {
    let mut reviewed = Vec::new();
    for v1::Principal { id, groups, on_behalf_of, .. } in accounts {
        match answers.remove(&id) {
            Some(ReviewAnswer { keep, note }) => {
                reviewed.push(v1::ReviewedAccount { id, groups, on_behalf_of, keep, note });
            }
            None => print_note(&format!("{id} has no answer yet")),
        }
    }

    if let Some(id) = answers.keys().next() {
        return Err(Failure::usage(format!(
            "you cannot review {id}: it does not exist, is disabled, or is you or in your delegation chain"
        )));
    }
    Ok(reviewed)
}

/// Submits the reviewed accounts in batches, and returns the last reply. Fails if there are none.
async fn submit_review(
    settings: &ClientSettings,
    reviewed: &[v1::ReviewedAccount],
) -> Result<v1::SubmitReply> {
    // A new connection is needed, because the token may have expired during the review.
    let mut admin = client::connect(settings).await?;
    let mut last_reply = None;
    for chunk in reviewed.chunks(ACCOUNTS_PER_COMMAND_MAX) {
        let review = v1::ReviewAccess { accounts: chunk.to_vec() };
        last_reply = Some(client::submit(&mut admin, Command::ReviewAccess(review)).await?);
    }

    last_reply.ok_or_else(|| {
        Failure::usage("the file contains no answers; write keep or disable after each principal")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reviewers_cannot_review_accounts_in_their_own_delegation_chain() {
        let account = |id: &str, behind: &str| v1::Principal {
            id: id.to_owned(),
            on_behalf_of: behind.to_owned(),
            ..v1::Principal::default()
        };
        let everyone = [
            account("user:ada", ""),
            account("agent:one", "user:ada"),
            account("agent:two", "agent:one"),
            account("user:dana", ""),
        ];
        let listed = |me: &str| {
            reviewable_accounts(&everyone, me)
                .into_iter()
                .map(|account| account.id)
                .collect::<Vec<_>>()
        };
        assert_eq!(listed("user:ada"), ["user:dana"]);
        assert_eq!(listed("agent:two"), ["user:dana"]);
        assert_eq!(listed("user:dana"), ["user:ada", "agent:one", "agent:two"]);
    }

    #[test]
    fn answer_parsing_tolerates_headers_blanks_and_commas_in_reasons() {
        let text = "\u{feff}who,answer,why\nuser:dana,keep,\n\nuser:eve, disable, left, in May\nuser:ada,,\n";
        let read = parse_answers(text).expect("answers");
        let answer = |keep, note: &str| ReviewAnswer { keep, note: note.to_owned() };
        assert_eq!(read.get("user:eve"), Some(&answer(false, "left, in May")));
        assert_eq!((read.get("user:dana"), read.len()), (Some(&answer(true, "")), 2));
        let filled =
            parse_answers(&format!("{CSV_HEADER}\nuser:eve,keep,\"here, still\",dba admins"))
                .expect("answers");
        assert_eq!(
            filled.get("user:eve"),
            Some(&answer(true, "here, still")),
            "without the groups"
        );
        assert!(
            parse_answers("user:dana,maybe").is_err() && parse_answers("a,keep\na,keep").is_err()
        );
    }
}
