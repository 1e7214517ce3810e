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

/// Returns the names of groups, tables, tags and other objects in a policy file, in order. Names
/// that a rule computes or tests indirectly are not found.
#[must_use]
pub fn find_references(file: &PolicyFile) -> Vec<PolicyReference> {
    let (offsets, tokens): (Vec<usize>, Vec<CedarToken<'_>>) =
        tokenize(&file.text).into_iter().unzip();
    let mut references = Vec::new();

    for (index, offset) in offsets.into_iter().enumerate() {
        // Every name is a string literal. The tokens around it show what it refers to.
        let (before, remaining) = tokens.split_at(index);
        let [Text(content), after @ ..] = remaining else { continue };
        let name = unescape(content);

        match before {
            // `User::"dana"` refers to the principal `user:dana`.
            [.., Word(entity_type @ ("User" | "Service" | "Agent")), Sign("::")] => {
                let principal = format!("{}:{name}", entity_type.to_lowercase());
                references.push(reference_at(file, offset, ReferenceKind::Principal, principal));
            }
            // `@approvers("dba, security")` lists groups. The placeholder for the owner is not one.
            [.., Sign("@"), Word("approvers" | "then_approvers"), Sign("(")] => {
                for group in name.split(',').map(str::trim) {
                    if !group.is_empty() && group != crate::holds::OWNER_PLACEHOLDER {
                        let group = group.to_owned();
                        references.push(reference_at(file, offset, ReferenceKind::Group, group));
                    }
                }
            }
            _ => {
                if !name.is_empty()
                    && let Some(kind) = infer_reference_kind(before, after)
                {
                    references.push(reference_at(file, offset, kind, name));
                }
            }
        }
    }

    references
}

/// Returns a reference that is located at a byte offset of `file`.
fn reference_at(
    file: &PolicyFile,
    offset: usize,
    kind: ReferenceKind,
    name: String,
) -> PolicyReference {
    let (line, column) = line_and_column(&file.text, offset);
    let location = format!("{}:{line}:{column}", file.name);
    PolicyReference { kind, name, location }
}

/// Returns the kind of object that a string literal names, given the tokens before and after it.
fn infer_reference_kind(
    before: &[CedarToken<'_>],
    after: &[CedarToken<'_>],
) -> Option<ReferenceKind> {
    match (before, after) {
        // `resource == Group::"oncall"`
        ([.., Word("resource"), Sign("==") | Word("in"), Word("Group"), Sign("::")], _) => {
            Some(ReferenceKind::RequestableGroup)
        }
        // `Table::"shop/public/orders"`
        ([.., Word(entity_type), Sign("::")], _) => kind_of_entity_type(entity_type),
        // `resource.tag like "pii.*"`
        ([.., Word("tag"), Word("like")], _) => Some(ReferenceKind::TagPattern),
        // `context.database == "shop"`, with the operands in either order
        ([.., Word(attribute), Sign("==" | "!=")], _)
        | (_, [Sign("==" | "!="), Word(_), Sign("."), Word(attribute), ..]) => {
            kind_of_attribute(attribute)
        }
        // `principal.groups.contains("dba")`
        _ => attribute_of_set_method(before, after).and_then(kind_of_attribute),
    }
}

/// Returns the kind of object that an entity of this Cedar type is.
fn kind_of_entity_type(entity_type: &str) -> Option<ReferenceKind> {
    match entity_type {
        "Group" => Some(ReferenceKind::Group),
        "Environment" => Some(ReferenceKind::Environment),
        "Database" => Some(ReferenceKind::Database),
        "Schema" => Some(ReferenceKind::Schema),
        "Table" => Some(ReferenceKind::Table),
        "Column" => Some(ReferenceKind::Column),
        "Function" => Some(ReferenceKind::Function),
        _ => None,
    }
}

/// Returns the kind of object that the values of an attribute name.
fn kind_of_attribute(attribute: &str) -> Option<ReferenceKind> {
    match attribute {
        "tag" | "tags" | "has_read" => Some(ReferenceKind::Tag),
        "groups" => Some(ReferenceKind::Group),
        "columns" => Some(ReferenceKind::ColumnOfAnyDatabase),
        "database" => Some(ReferenceKind::Database),
        _ => None,
    }
}

/// Returns the string literals in the rules that read one of these context attributes, without
/// annotations and entity names. Returns `None` if no rule reads one.
#[must_use]
pub fn strings_in_rules_with_attributes(
    files: &[PolicyFile],
    attributes: &[&str],
) -> Option<Vec<String>> {
    let mut strings = Vec::new();
    let mut has_matching_rule = false;

    for file in files {
        let tokens: Vec<CedarToken<'_>> =
            tokenize(&file.text).into_iter().map(|(_, token)| token).collect();

        for annotated_rule in tokens.split(|token| *token == Sign(";")) {
            let rule = without_annotations(annotated_rule);

            // An attribute can be written as a word or as a string, as in `context["acr"]`.
            let reads_attribute = rule
                .iter()
                .any(|token| matches!(token, Word(name) | Text(name) if attributes.contains(name)));
            if !reads_attribute {
                continue;
            }
            has_matching_rule = true;

            // A string after `::` is the name of an entity.
            for pair in rule.windows(2) {
                if let [previous, Text(content)] = pair
                    && *previous != Sign("::")
                {
                    strings.push(unescape(content));
                }
            }
        }
    }

    has_matching_rule.then_some(strings)
}

/// Returns the tokens of a rule from its effect on. The annotations come before the effect.
fn without_annotations<'r, 't>(rule: &'r [CedarToken<'t>]) -> &'r [CedarToken<'t>] {
    let is_effect =
        |pair: &[CedarToken<'_>]| matches!(pair, [Word("permit" | "forbid"), Sign("(")]);
    let effect_index = rule.windows(2).position(is_effect).unwrap_or(0);
    &rule[effect_index..]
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
