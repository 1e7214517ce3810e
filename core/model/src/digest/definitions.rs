//! The encoding of the definitions in a catalog. Approved templates store digests of them.

use super::{DigestBuilder, DigestInput};
use crate::catalog::{Column, Function, Relation, RelationKind, Volatility};
use crate::implicit_code::{
    FunctionBody, HookEvent, RelationConstraint, RelationConstraintKind, RelationHook, UserCast,
    UserDomain, UserOperator,
};

/// The row estimate changes with the data, so it is not part of the definition.
impl DigestInput for Relation {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self {
            oid,
            schema,
            name,
            kind,
            owner,
            columns,
            definition,
            parents,
            has_triggers,
            row_security,
            row_estimate: _,
        } = self;
        digest.field(oid).field(schema).field(name).field(kind);
        digest.field(owner).field(columns).field(definition).field(parents);
        digest.field(has_triggers).field(row_security);
    }
}

impl DigestInput for RelationKind {
    fn encode(&self, digest: &mut DigestBuilder) {
        let tag = match self {
            Self::Table => "table",
            Self::PartitionedTable => "partitioned_table",
            Self::View => "view",
            Self::MaterializedView => "materialized_view",
            Self::ForeignTable => "foreign_table",
            Self::Sequence => "sequence",
            Self::CompositeType => "composite_type",
            Self::Other => "other",
        };
        digest.field(tag);
    }
}

impl DigestInput for Column {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self { number, name, type_name, type_category, not_null, generated } = self;
        digest.field(number).field(name).field(type_name).field(type_category);
        digest.field(not_null).field(generated);
    }
}

impl DigestInput for Function {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self { oid, schema, name, language, volatility, security_definer } = self;
        digest.field(oid).field(schema).field(name).field(language);
        digest.field(volatility).field(security_definer);
    }
}

impl DigestInput for Volatility {
    fn encode(&self, digest: &mut DigestBuilder) {
        let tag = match self {
            Self::Immutable => "immutable",
            Self::Stable => "stable",
            Self::Volatile => "volatile",
        };
        digest.field(tag);
    }
}

impl DigestInput for FunctionBody {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self {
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
        } = self;
        digest.field(oid).field(body).field(parsed).field(arguments);
        digest.field(defaults).field(settings).field(extension).field(support);
        digest.field(trigger).field(has_scalar_args);
    }
}

impl DigestInput for UserOperator {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self { schema, name, function } = self;
        digest.field(schema).field(name).field(function);
    }
}

impl DigestInput for UserCast {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self { source, target, function } = self;
        digest.field(source).field(target).field(function);
    }
}

impl DigestInput for UserDomain {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self { name, base, functions, types } = self;
        digest.field(name).field(base).field(functions).field(types);
    }
}

impl DigestInput for RelationHook {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self { relation, event, column, function, arguments } = self;
        digest.field(relation).field(event).field(column).field(function);
        digest.field(arguments);
    }
}

impl DigestInput for HookEvent {
    fn encode(&self, digest: &mut DigestBuilder) {
        let tag = match self {
            Self::Default => "default",
            Self::Generated => "generated",
            Self::Virtual => "virtual",
            Self::Write => "write",
            Self::Policy => "policy",
            Self::Trigger => "trigger",
            Self::Rule => "rule",
            Self::Forced => "forced",
            Self::Definition => "definition",
        };
        digest.field(tag);
    }
}

impl DigestInput for RelationConstraint {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self { relation, name, kind, columns, referenced, referenced_columns, has_action } =
            self;
        digest.field(relation).field(name).field(kind).field(columns);
        digest.field(referenced).field(referenced_columns).field(has_action);
    }
}

impl DigestInput for RelationConstraintKind {
    fn encode(&self, digest: &mut DigestBuilder) {
        let tag = match self {
            Self::Primary => "primary",
            Self::Unique => "unique",
            Self::Exclusion => "exclusion",
            Self::Foreign => "foreign",
            Self::Check => "check",
            Self::DefaultPartition => "default_partition",
        };
        digest.field(tag);
    }
}
