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
    let (offsets, tokens): (Vec<usize>, Vec<CedarToken<'_>>) =
        tokenize(&file.text).into_iter().unzip();
    let mut references = Vec::new();

    for (index, offset) in offsets.into_iter().enumerate() {
        let (before, rest) = tokens.split_at(index);
        let [Text(content), after @ ..] = rest else { continue };
        let mut add = |kind, name: String| {
            let (line, column) = line_and_column(&file.text, offset);
            let location = format!("{}:{line}:{column}", file.name);
            references.push(PolicyReference { kind, name, location });
        };

        let name = unescape(content);
        match before {
            [.., Word(kind @ ("User" | "Service" | "Agent")), Sign("::")] => {
                add(ReferenceKind::Principal, format!("{}:{name}", kind.to_lowercase()));
            }
            [.., Sign("@"), Word("approvers" | "then_approvers"), Sign("(")] => {
                for group in name.split(',').map(str::trim) {
                    if !group.is_empty() && group != crate::holds::OWNER_PLACEHOLDER {
                        add(ReferenceKind::Group, group.to_owned());
                    }
                }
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

    references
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
        _ => attribute_of_set_method(before, after).and_then(of_attribute),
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
        let tokens: Vec<CedarToken<'_>> =
            tokenize(&file.text).into_iter().map(|(_, token)| token).collect();
        for annotated_rule in tokens.split(|token| *token == Sign(";")) {
            // The annotations come before the effect.
            let is_effect =
                |pair: &[CedarToken<'_>]| matches!(pair, [Word("permit" | "forbid"), Sign("(")]);
            let rule_start = annotated_rule.windows(2).position(is_effect).unwrap_or(0);
            let rule = &annotated_rule[rule_start..];

            let reads_attribute = rule
                .iter()
                .any(|token| matches!(token, Word(name) | Text(name) if attributes.contains(name)));
            if !reads_attribute {
                continue;
            }

            let strings = found.get_or_insert_default();
            for pair in rule.windows(2) {
                if let [previous, Text(content)] = pair
                    && *previous != Sign("::")
                {
                    strings.push(unescape(content));
                }
            }
        }
    }

    found
}

/// Returns the attribute that a set method compares with the string between these tokens.
fn attribute_of_set_method<'t>(
    before: &[CedarToken<'t>],
    after: &[CedarToken<'t>],
) -> Option<&'t str> {
    // The string is the argument of a set method, or an element of a set on either side of one.
    let is_in_set = |token: &&CedarToken<'_>| matches!(token, Text(_) | Sign("," | "[" | "]"));
    let set_start = before.len() - before.iter().rev().take_while(is_in_set).count();
    let set_end = after.iter().take_while(is_in_set).count();

    if let [Sign("."), Word(_), Sign("("), Word(_), Sign("."), Word(attribute), ..] =
        after.get(set_end..)?
    {
        return Some(*attribute);
    }
    if let [.., Word(attribute), Sign("."), Word(method), Sign("(")] = before.get(..set_start)?
        && matches!(*method, "contains" | "containsAny" | "containsAll")
    {
        return Some(*attribute);
    }
    None
}
