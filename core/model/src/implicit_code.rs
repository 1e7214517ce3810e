//! Code that a statement can run without naming it, and constraints whose errors can reveal data:
//! function bodies, operators, casts, domains, defaults, checks, triggers and keys.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

/// The body and other details of a user-defined function.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionBody {
    /// `pg_proc.oid`.
    pub oid: u32,
    /// `prosrc`, or `pg_get_function_sqlbody(oid)` for a parsed body. `None` if there is no source,
    /// as for C functions.
    pub body: Option<String>,
    /// True if the body is stored parsed, so that its names were resolved when the function was
    /// created.
    pub parsed: bool,
    /// The argument names. Unnamed arguments have an empty string.
    pub arguments: Vec<String>,
    /// The expressions of its arguments' defaults, as `pg_get_expr` prints them.
    pub defaults: Option<String>,
    /// `proconfig`: the settings in effect while the function runs, as `name=value`.
    pub settings: Vec<String>,
    /// The extension that it belongs to.
    pub extension: Option<String>,
    /// For an aggregate, the OIDs of its support functions.
    pub support: Vec<u32>,
    /// True if the function returns `trigger`.
    pub trigger: bool,
    /// For a C function, true if no argument can hold text or refer to a database object.
    pub has_scalar_args: bool,
}

/// A user-defined operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserOperator {
    /// The schema's exact name.
    pub schema: String,
    /// The operator.
    pub name: String,
    /// The oid of the function that it calls.
    pub function: u32,
}

/// A cast that calls a user-defined function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserCast {
    /// The source type, as `format_type` prints it.
    pub source: String,
    /// The target type, as `format_type` prints it.
    pub target: String,
    /// The oid of the function that it calls.
    pub function: u32,
}

/// A domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserDomain {
    /// The domain, as `format_type` prints it.
    pub name: String,
    /// The base type.
    pub base: String,
    /// The OIDs of the user-defined functions that its CHECK constraints and default call.
    pub functions: Vec<u32>,
    /// The OIDs of the types to which its checks apply: the domain, arrays of it, and row types
    /// with a column of it.
    pub types: Vec<u32>,
}

/// The event that runs a relation's implicit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookEvent {
    /// A row is inserted without a value for [`RelationHook::column`].
    Default,
    /// A row is written that has the generated column [`RelationHook::column`].
    Generated,
    /// A row is read that has the virtual generated column [`RelationHook::column`].
    Virtual,
    /// A row is written: CHECK, index or partition expressions.
    Write,
    /// Rows are read or written under row security.
    Policy,
    /// A trigger fires.
    Trigger,
    /// A rule rewrites a write. The hook has no function, and its effect is unknown.
    Rule,
    /// Row security also applies to the owner. The hook has no function.
    Forced,
    /// DDL fires an event trigger. The hook has no relation.
    Definition,
}

/// A function that runs implicitly when a relation is used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelationHook {
    /// The relation's oid; 0 for event triggers.
    pub relation: u32,
    /// The event that runs the function.
    pub event: HookEvent,
    /// The column whose value the function computes, or 0.
    pub column: i16,
    /// The function's oid; 0 where there is none.
    pub function: u32,
    /// For a trigger, the arguments passed to its function.
    pub arguments: Vec<String>,
}

/// The changes that fire one trigger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerEvents {
    /// The function's oid.
    pub function: u32,
    /// `pg_trigger.tgtype`, or 0 for a disabled trigger.
    pub kinds: u8,
    /// The numbers of the columns in `UPDATE OF`.
    pub columns: Vec<i16>,
    /// True if the trigger can run as late as the commit.
    pub is_deferrable: bool,
}

/// A partial or multicolumn index. A query can use it, and get rows in its order, without naming all of its columns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderingIndex {
    /// The table's oid.
    pub relation: u32,
    /// The index's name.
    pub name: String,
    /// The columns that determine the order, including those in expressions.
    pub columns: Vec<i16>,
}

/// A column that is read by a generated column or a row security policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnDependency {
    /// The relation that has the expression.
    pub relation: u32,
    /// The generated column that the expression fills; 0 for a row security policy.
    pub column: i16,
    /// The relation that the expression reads.
    pub source: u32,
    /// The column that the expression reads.
    pub source_column: i16,
}

/// The kind of a constraint, which determines what its errors reveal about existing rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RelationConstraintKind {
    /// A non-deferred PRIMARY KEY. It reveals whether a value exists. The table's other columns
    /// depend on it.
    Primary,
    /// UNIQUE, a unique index or a deferred key. It reveals whether a value exists.
    Unique,
    /// EXCLUDE. It reveals whether a conflicting value exists.
    Exclusion,
    /// A foreign key. It reveals whether a value exists in another relation.
    Foreign,
    /// CHECK. It reveals whether a condition on the row holds.
    Check,
    /// A default partition. It reveals whether it holds a row that belongs in a new partition.
    DefaultPartition,
}

/// A constraint whose errors can reveal data in existing rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelationConstraint {
    /// The relation's oid.
    pub relation: u32,
    /// The constraint's or the index's name.
    pub name: String,
    /// The kind of constraint.
    pub kind: RelationConstraintKind,
    /// The columns that it reads, including those in expressions.
    pub columns: Vec<i16>,
    /// For a foreign key, the referenced relation. Otherwise 0.
    pub referenced: u32,
    /// For a foreign key, the referenced columns.
    pub referenced_columns: Vec<i16>,
    /// For a foreign key, true if it has a referential action (CASCADE, SET NULL or SET DEFAULT).
    pub has_action: bool,
}

/// Version strings of definitions, by OID. A version changes whenever the definition is created or
/// replaced. Versions cover details that are not listed elsewhere: function bodies, trigger
/// conditions, rules, and default and check expressions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinitionVersions {
    /// The versions of functions.
    pub functions: BTreeMap<u32, String>,
    /// The versions of each relation's implicit code.
    pub relations: BTreeMap<u32, String>,
    /// The versions of views, including the names that they use. A view's printed definition
    /// changes only if its version does.
    pub views: BTreeMap<u32, String>,
    /// Like `views`, for functions with a parsed body or with argument defaults.
    pub printed: BTreeMap<u32, String>,
}

/// The inputs to the results of views that their printed definitions do not show.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewInputs {
    /// The user-defined functions that each view or function is bound to, also through operators and casts, by OID.
    pub called_functions: BTreeMap<u32, Vec<u32>>,
    /// The OIDs of the views with the option `security_invoker`.
    pub invoker_views: Vec<u32>,
    /// The main login's values of the settings that change the results of built-in functions, operators and casts.
    pub settings: BTreeMap<String, String>,
}

/// All implicit code and constraints of a database. Only user-defined objects are listed. Built-in
/// functions are recognized by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImplicitCode {
    /// Function bodies.
    pub functions: Vec<FunctionBody>,
    /// Operators.
    pub operators: Vec<UserOperator>,
    /// Casts.
    pub casts: Vec<UserCast>,
    /// Domains.
    pub domains: Vec<UserDomain>,
    /// The names of the user-defined types, apart from arrays and the row types of tables.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub type_names: Vec<String>,
    /// Functions that run implicitly when a relation is used.
    pub hooks: Vec<RelationHook>,
    /// The volatile built-in functions that any default, constraint, trigger condition or row policy calls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volatile_built_ins: Vec<u32>,
    /// The built-in functions that each table's defaults and checks call, by OID. Immutable ones and `nextval` are left out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub built_in_calls: BTreeMap<u32, Vec<u32>>,
    /// The prefixes of the settings that the server's loaded modules define, in lower case.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub module_prefixes: Vec<String>,
    /// Columns that generated columns and row security policies read.
    pub dependencies: Vec<ColumnDependency>,
    /// Constraints that can reveal data.
    pub keys: Vec<RelationConstraint>,
    /// Indexes whose order can reveal data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ordering_indexes: Vec<OrderingIndex>,
    /// The columns whose old and new values the server compares in an update, because an index or a foreign key uses them.
    /// Each is the table's OID and the column's number. The list is sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compared_columns: Vec<(u32, i16)>,
    /// The columns that decide which table holds a row: partition keys, and columns that several inheritance children
    /// restrict with their own checks. Each is the parent's OID and the column's number. The list is sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partition_columns: Vec<(u32, i16)>,
    /// The pairs of a relation and another one that `CASCADE` drops or changes with it, by OID. The second is 0 for an
    /// object that belongs to no relation, such as a function. The list is sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependents: Vec<(u32, u32)>,
    /// The events of each relation's triggers.
    pub triggers: BTreeMap<u32, Vec<TriggerEvents>>,
    /// Versions of definitions.
    pub versions: DefinitionVersions,
    /// The further inputs to the results of views.
    #[serde(default)]
    pub view_inputs: ViewInputs,
}

impl ImplicitCode {
    /// Returns true if a trigger runs the function `oid`. A statement cannot call such a function itself.
    #[must_use]
    pub fn is_trigger_function(&self, oid: u32) -> bool {
        self.triggers.values().flatten().any(|it| it.function == oid)
    }
}

/// [`ImplicitCode`] with indexes for lookups.
#[derive(Debug, Clone, Default)]
pub(crate) struct ImplicitCodeIndex {
    pub(crate) code: ImplicitCode,
    bodies: HashMap<u32, usize>,
    operators: HashMap<String, Vec<usize>>,
    hooks: HashMap<u32, Vec<usize>>,
    dependencies: HashMap<u32, Vec<usize>>,
    keys: HashMap<u32, Vec<usize>>,
    is_known: bool,
    pub(crate) may_set_path: bool,
}

fn index_by_key<K: std::hash::Hash + Eq>(keys: impl Iterator<Item = K>) -> HashMap<K, Vec<usize>> {
    let mut found: HashMap<K, Vec<usize>> = HashMap::new();
    for (at, key) in keys.enumerate() {
        found.entry(key).or_default().push(at);
    }
    found
}

fn lookup_indexed<'a, T, K: std::hash::Hash + Eq>(
    all: &'a [T],
    index: &'a HashMap<K, Vec<usize>>,
    key: &K,
) -> impl Iterator<Item = &'a T> + use<'a, T, K> {
    index.get(key).map_or(&[][..], Vec::as_slice).iter().filter_map(|at| all.get(*at))
}

/// Removes the functions whose body satisfies `is_match` from `functions`, and returns them.
fn extract_by_body<'f>(
    functions: &mut Vec<&'f FunctionBody>,
    is_match: impl Fn(&str) -> bool,
) -> Vec<&'f FunctionBody> {
    functions.extract_if(.., |function| function.body.as_deref().is_some_and(&is_match)).collect()
}

/// Returns true if a function's body may change the search path: it names that setting, or a setting whose
/// name is not one plain literal.
fn may_set_search_path(body: &str) -> bool {
    let body: String = body.to_ascii_lowercase().split_whitespace().collect();
    let is_literal = |rest: &str| {
        let name = rest.strip_prefix("('").and_then(|rest| rest.split_once('\''));
        name.is_some_and(|(name, rest)| {
            !name.contains('\\') && (rest.starts_with(',') || rest.starts_with("::text,"))
        })
    };
    const WORDS: [&str; 6] =
        ["search_path", "setschema", "localschema", "sessionschema", "resetall", "pg_settingsset"];
    WORDS.iter().any(|word| body.contains(word))
        || !body.split("set_config").skip(1).all(is_literal)
}

impl ImplicitCodeIndex {
    pub(crate) fn new(code: ImplicitCode) -> Self {
        let mut keys: HashMap<u32, Vec<usize>> = HashMap::new();
        for (at, key) in code.keys.iter().enumerate() {
            keys.entry(key.relation).or_default().push(at);
            if key.kind == RelationConstraintKind::Foreign && key.referenced != key.relation {
                keys.entry(key.referenced).or_default().push(at);
            }
        }
        Self {
            bodies: code.functions.iter().enumerate().map(|(at, f)| (f.oid, at)).collect(),
            operators: index_by_key(code.operators.iter().map(|o| o.name.clone())),
            hooks: index_by_key(code.hooks.iter().map(|h| h.relation)),
            dependencies: index_by_key(code.dependencies.iter().map(|d| d.relation)),
            keys,
            is_known: true,
            may_set_path: false,
            code,
        }
    }
}

/// Lookups of implicit code, for SQL analysis.
impl crate::Catalog {
    /// Returns true if a trigger or an event trigger may change the search path, directly or
    /// through the functions that it names.
    ///
    /// Triggers need this test because they run without being named in a statement. The edge proxy
    /// notices every other call of such a function.
    pub(crate) fn may_trigger_set_search_path(&self) -> bool {
        // The hooks of event triggers belong to no relation, and are stored under this OID.
        const NO_RELATION: u32 = 0;

        // A setter is a function that may change the search path. Start with those that do so in
        // their own body.
        let mut other_functions: Vec<&FunctionBody> =
            self.implicit_code().functions.iter().collect();
        let mut setters = extract_by_body(&mut other_functions, may_set_search_path);

        // Each round checks the setters that the previous round found. `extract_by_body` removes
        // them from `other_functions`, so no function is checked twice and the loop ends.
        while !setters.is_empty() {
            let mut setter_names = Vec::new();
            for setter in &setters {
                let is_event_trigger =
                    self.relation_hooks(NO_RELATION).any(|hook| hook.function == setter.oid);
                if setter.trigger || is_event_trigger {
                    return true;
                }
                if let Some(function) = self.function_by_oid(setter.oid) {
                    setter_names.push(function.name.to_lowercase());
                }
            }

            // A function that names a setter is a setter too, and is examined in the next round.
            setters = extract_by_body(&mut other_functions, |body| {
                let lowercase_body = body.to_lowercase();
                setter_names.iter().any(|name| lowercase_body.contains(name.as_str()))
            });
        }

        false
    }

    /// Returns true if stored code, such as a trigger, may change a session's search path without the edge
    /// noticing (E9).
    #[must_use]
    pub fn may_set_search_path_unnoticed(&self) -> bool {
        self.implicit_code.may_set_path
    }

    /// Returns true if the snapshot includes implicit code.
    #[must_use]
    pub fn is_implicit_code_loaded(&self) -> bool {
        self.implicit_code.is_known
    }

    /// Returns all implicit code and constraints.
    #[must_use]
    pub fn implicit_code(&self) -> &ImplicitCode {
        &self.implicit_code.code
    }

    /// Returns the body of a user-defined function.
    #[must_use]
    pub fn function_body(&self, function: u32) -> Option<&FunctionBody> {
        self.implicit_code.code.functions.get(*self.implicit_code.bodies.get(&function)?)
    }

    /// Returns the user-defined operators with this name, in any schema.
    pub fn operators_named(&self, name: &str) -> impl Iterator<Item = &UserOperator> {
        let found = self.implicit_code.operators.get(name).map_or(&[][..], Vec::as_slice);
        found.iter().filter_map(|at| self.implicit_code.code.operators.get(*at))
    }

    /// Returns the functions that run implicitly when a relation is used.
    pub fn relation_hooks(&self, relation: u32) -> impl Iterator<Item = &RelationHook> {
        lookup_indexed(&self.implicit_code.code.hooks, &self.implicit_code.hooks, &relation)
    }

    /// Returns the columns that a relation's generated columns and row security policies read.
    pub fn column_dependencies(&self, relation: u32) -> impl Iterator<Item = &ColumnDependency> {
        lookup_indexed(
            &self.implicit_code.code.dependencies,
            &self.implicit_code.dependencies,
            &relation,
        )
    }

    /// Returns a relation's constraints and the foreign keys that reference it.
    pub fn constraints(&self, relation: u32) -> impl Iterator<Item = &RelationConstraint> {
        lookup_indexed(&self.implicit_code.code.keys, &self.implicit_code.keys, &relation)
    }
}
