//! The text of definitions that stored digests cover, for types whose fields have been renamed since.
//!
//! A change to this text ends every approved template, so it keeps the old names.

use std::fmt::{self, Debug};

use writ_model::implicit_code::{FunctionBody, RelationConstraint};

pub(super) fn of_constraint(constraint: &RelationConstraint) -> impl Debug {
    let RelationConstraint {
        relation,
        name,
        kind,
        columns,
        referenced,
        referenced_columns,
        has_action,
    } = constraint;

    fmt::from_fn(move |f| {
        f.debug_struct("RelationConstraint")
            .field("relation", relation)
            .field("name", name)
            .field("kind", kind)
            .field("columns", columns)
            .field("referenced", referenced)
            .field("referenced_columns", referenced_columns)
            .field("acts", has_action)
            .finish()
    })
}

pub(super) fn of_function_body(function: &FunctionBody) -> impl Debug {
    let FunctionBody {
        oid,
        body,
        parsed,
        arguments,
        defaults,
        settings,
        extension,
        support,
        trigger,
        has_scalar_args,
    } = function;

    fmt::from_fn(move |f| {
        f.debug_struct("FunctionBody")
            .field("oid", oid)
            .field("body", body)
            .field("parsed", parsed)
            .field("arguments", arguments)
            .field("defaults", defaults)
            .field("settings", settings)
            .field("extension", extension)
            .field("support", support)
            .field("trigger", trigger)
            .field("takes_values", has_scalar_args)
            .finish()
    })
}
