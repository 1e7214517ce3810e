//! Finds the names of groups, tables, tags and other objects in policy files.
//!
//! A rule that names something which does not exist compiles, and never matches. The caller compares these
//! names with the objects that do exist.

use writ_model::config::PolicyFile;

use crate::tokens::CedarToken::{self, Sign, Text, Word};
use crate::tokens::{line_and_column, tokenize, unescape};

/// The kind of object that a name refers to.
#[allow(missing_docs)] // most are Cedar's entity types
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReferenceKind {
    Group,
    /// A group that users can join temporarily. It needs no permanent member.
    RequestableGroup,
    /// A user, service or agent, named as in `user:dana`.
    Principal,
    Environment,
    Database,
    Schema,
    Table,
    Column,
    Function,
    /// A column in `context.columns`, named as `schema.table.column`.
    ColumnOfAnyDatabase,
    Tag,
    /// The pattern in `resource.tag like "…"`.
    TagPattern,
}

/// One name in a policy file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyReference {
    /// The kind of object.
    pub kind: ReferenceKind,
    /// The name, such as `shop/public/orders`.
    pub name: String,
    /// Its position, as `FILE:LINE:COLUMN`.
    pub location: String,
}

/// Returns the names in a file, in order. Names that a rule computes or tests indirectly are not found.
#[must_use]
pub fn find_references(file: &PolicyFile) -> Vec<PolicyReference> {
    let (offsets, all): (Vec<usize>, Vec<CedarToken<'_>>) =
        tokenize(&file.text).into_iter().unzip();
    let mut found = Vec::new();
    for (index, offset) in offsets.into_iter().enumerate() {
        let (before, [Text(content), after @ ..]) = all.split_at(index) else { continue };
        let mut add = |kind, name: String| {
            let (line, column) = line_and_column(&file.text, offset);
            found.push(PolicyReference {
                kind,
                name,
                location: format!("{}:{line}:{column}", file.name),
            });
        };

        let name = unescape(content);
        match before {
            [.., Word(kind @ ("User" | "Service" | "Agent")), Sign("::")] => {
                add(ReferenceKind::Principal, format!("{}:{name}", kind.to_lowercase()));
            }
            [.., Sign("@"), Word("approvers" | "then_approvers"), Sign("(")] => {
                let groups = name
                    .split(',')
                    .map(str::trim)
                    .filter(|it| !["", crate::holds::OWNER_PLACEHOLDER].contains(it));
                groups.for_each(|group| add(ReferenceKind::Group, group.to_owned()));
            }
            _ => {
                if !name.is_empty()
                    && let Some(kind) = infer_reference_kind(before, after)
                {
                    add(kind, name);
                }
            }
        }
    }

    found
}

/// Returns the kind of name that a string between these tokens is.
fn infer_reference_kind(
    before: &[CedarToken<'_>],
    after: &[CedarToken<'_>],
) -> Option<ReferenceKind> {
    use ReferenceKind as K;
    let of_attribute = |attribute: &str| match attribute {
        "tag" | "tags" | "has_read" => Some(K::Tag),
        "groups" => Some(K::Group),
        "columns" => Some(K::ColumnOfAnyDatabase),
        "database" => Some(K::Database),
        _ => None,
    };

    match (before, after) {
        ([.., Word("resource"), Sign("==") | Word("in"), Word("Group"), Sign("::")], _) => {
            Some(K::RequestableGroup)
        }
        ([.., Word(entity), Sign("::")], _) => {
            let kinds = [
                ("Group", K::Group),
                ("Environment", K::Environment),
                ("Database", K::Database),
                ("Schema", K::Schema),
                ("Table", K::Table),
                ("Column", K::Column),
                ("Function", K::Function),
            ];
            kinds.into_iter().find(|(name, _)| name == entity).map(|(_, kind)| kind)
        }
        ([.., Word("tag"), Word("like")], _) => Some(K::TagPattern),
        ([.., Word(attribute), Sign("==" | "!=")], _)
        | (_, [Sign("==" | "!="), Word(_), Sign("."), Word(attribute), ..]) => {
            of_attribute(attribute)
        }
        _ => {
            // The string is the argument of a set method, or an element of a set on either side of one.
            let is_inside =
                |token: &&CedarToken<'_>| matches!(token, Text(_) | Sign("," | "[" | "]"));
            let before =
                &before[..before.len() - before.iter().rev().take_while(is_inside).count()];
            let after = &after[after.iter().take_while(is_inside).count()..];
            match (before, after) {
                (_, [Sign("."), Word(_), Sign("("), Word(_), Sign("."), Word(attribute), ..])
                | (
                    [
                        ..,
                        Word(attribute),
                        Sign("."),
                        Word("contains" | "containsAny" | "containsAll"),
                        Sign("("),
                    ],
                    _,
                ) => of_attribute(attribute),
                _ => None,
            }
        }
    }
}

/// Returns the strings in the rules that read one of these context attributes, without annotations and
/// entity names. Returns `None` if no rule reads one.
#[must_use]
pub fn strings_in_rules_with_attributes(
    files: &[PolicyFile],
    attributes: &[&str],
) -> Option<Vec<String>> {
    let mut found: Option<Vec<String>> = None;
    for file in files {
        let all: Vec<CedarToken<'_>> =
            tokenize(&file.text).into_iter().map(|(_, token)| token).collect();
        for rule in all.split(|token| *token == Sign(";")) {
            let is_effect =
                |pair: &[CedarToken<'_>]| matches!(pair, [Word("permit" | "forbid"), Sign("(")]);
            let rule = &rule[rule.windows(2).position(is_effect).unwrap_or(0)..];

            if rule
                .iter()
                .any(|it| matches!(it, Word(name) | Text(name) if attributes.contains(name)))
            {
                found.get_or_insert_default().extend(rule.windows(2).filter_map(
                    |pair| match pair {
                        [previous, Text(content)] if *previous != Sign("::") => {
                            Some(unescape(content))
                        }
                        _ => None,
                    },
                ));
            }
        }
    }

    found
}
