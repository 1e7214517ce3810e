//! Finds every catalog object that a query string may depend on, directly or indirectly. An
//! approval covers this set (C4).
//!
//! Names are not resolved here. Every word of the SQL counts as a name in every schema where it
//! could be looked up, and so does every word of each definition that is found. The result
//! therefore includes anything that a name may resolve to later, such as another overload or a
//! relation earlier in the search path. It does not rely on modelling PostgreSQL's lookup
//! correctly.
//!
//! Including too much is cheap: if such an object changes, the approval has to be requested again.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::{UserCast, UserDomain, UserOperator};
use writ_model::{Catalog, Function, Relation, RelationKind, StatementFacts};

use crate::NameContext;

/// The characters that operators are written with.
const OPERATOR_CHARACTERS: &str = "+-*/<>=~!@#%^&|`?";

/// The user-defined objects that a query string may depend on. Built-in objects never change, so
/// they are omitted.
#[derive(Debug, Default)]
pub struct CatalogDependencies<'c> {
    /// Relations, by oid.
    pub relations: BTreeMap<u32, &'c Relation>,
    /// Functions, by oid.
    pub functions: BTreeMap<u32, &'c Function>,
    /// Operators.
    pub operators: Vec<&'c UserOperator>,
    /// Casts that call functions.
    pub casts: Vec<&'c UserCast>,
    /// Domains and ranges.
    pub domains: Vec<&'c UserDomain>,
}

/// Returns every user-defined object (relation, function, operator, cast or domain) that the SQL in
/// `texts` may depend on. An approval of the SQL lapses if one of them changes.
///
/// The search errs on the side of too much: each word of the SQL, and of each definition that it
/// finds, counts as a possible object name. `facts` is the result of analysing `texts`.
#[must_use]
pub fn find_dependencies<'c>(
    texts: &[&str],
    facts: &StatementFacts,
    catalog: &'c Catalog,
    names: &NameContext,
) -> CatalogDependencies<'c> {
    let mut search = DependencySearch {
        catalog,
        path: names.effective_path().map(str::to_owned).collect(),
        words: HashSet::new(),
        operators: HashSet::new(),
        multi_word_names: MultiWordNames::from_catalog(catalog),
        has_unknown_code: false,
        dependencies: CatalogDependencies::default(),
    };

    // The search starts from the words of the SQL, and from the relations in its facts.
    for text in texts {
        search.collect_words(text);
    }
    // The catalog lacks the definitions of temporary views and triggers. SQL that names one
    // therefore runs unknown code, which may use any view or function.
    let uses_temporary_code = names.temp_with_code.iter().any(|name| search.words.contains(name));
    search.has_unknown_code |= uses_temporary_code;
    for used in facts.reads.iter().chain(&facts.writes) {
        search.add_relation(used.oid);
    }

    // DDL fires event triggers, which are listed under no relation. Only a superuser can create
    // them, so their functions are added without following what they call.
    if !facts.defines.is_empty() {
        const NO_RELATION: u32 = 0;
        for hook in catalog.relation_hooks(NO_RELATION) {
            if let Some(function) = catalog.function_by_oid(hook.function) {
                search.dependencies.functions.insert(function.oid, function);
            }
        }
    }

    search.run_to_fixpoint();
    search.dependencies
}

/// Returns the relations that `text` names directly, either through the search path or with a
/// schema qualifier.
#[must_use]
pub fn named_relations<'c>(
    text: &str,
    catalog: &'c Catalog,
    names: &NameContext,
) -> Vec<&'c Relation> {
    use RelationKind as K;
    let has_rows = |relation: &&Relation| match relation.kind {
        K::Table | K::PartitionedTable | K::View | K::MaterializedView | K::ForeignTable => true,
        K::Sequence | K::CompositeType | K::Other => false,
    };

    let plain = text.replace('"', "").to_lowercase();
    let path: Vec<&str> = names.effective_path().collect();
    let is_meant = |relation: &&Relation| {
        let full = format!("{}.{}", relation.schema, relation.name).to_lowercase();
        path.contains(&relation.schema.as_str()) || plain.contains(&full)
    };

    let mut words: BTreeSet<String> = split_words(text).flat_map(case_variants).collect();
    words.extend(MultiWordNames::from_catalog(catalog).names_in_text(text));
    let named = words.iter().flat_map(|name| catalog.relations_named(name));
    let of_users = named.filter(|relation| relation.oid >= FIRST_USER_OID);
    of_users.filter(has_rows).filter(is_meant).collect()
}

fn is_word_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn split_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c| !is_word_char(c)).filter(|word| !word.is_empty())
}

/// Returns the names that a word can stand for: as written, and folded to lower case.
fn case_variants(word: &str) -> [String; 2] {
    [word.to_owned(), word.to_ascii_lowercase()]
}

/// The catalog's names that are not a single word, such as `"order items"`. They are searched for
/// as substrings.
struct MultiWordNames<'c>(BTreeSet<&'c str>);

impl<'c> MultiWordNames<'c> {
    fn from_catalog(catalog: &'c Catalog) -> Self {
        let relations = catalog.relations().iter().flat_map(|r| [r.schema.as_str(), &r.name]);
        let functions = catalog.functions().iter().map(|function| function.name.as_str());
        Self(relations.chain(functions).filter(|name| !name.chars().all(is_word_char)).collect())
    }

    fn names_in_text(&self, text: &str) -> Vec<String> {
        // Inside of quotes a quote is written twice.
        let quoted = |name: &str| name.contains('"') && text.contains(&name.replace('"', "\"\""));
        let found = self.0.iter().filter(|name| text.contains(**name) || quoted(name));
        found.map(|name| (*name).to_owned()).collect()
    }
}

struct DependencySearch<'c> {
    catalog: &'c Catalog,
    path: Vec<String>,
    words: HashSet<String>,
    /// Runs of characters that operators are written with.
    operators: HashSet<String>,
    multi_word_names: MultiWordNames<'c>,
    /// True if code runs whose body is not in the catalog. It may use any view and any function.
    has_unknown_code: bool,
    dependencies: CatalogDependencies<'c>,
}

impl<'c> DependencySearch<'c> {
    /// Collects the words and operators of a query string or a definition.
    fn collect_words(&mut self, text: &str) {
        self.words.extend(split_words(text).flat_map(case_variants));
        self.words.extend(self.multi_word_names.names_in_text(text));
        let signs = text.split(|c| !OPERATOR_CHARACTERS.contains(c)).filter(|run| !run.is_empty());
        self.operators.extend(signs.map(str::to_owned));
        // Names in escapes are not found as words.
        self.has_unknown_code |=
            ["u&\"", "u&'", "U&\"", "U&'"].iter().any(|escape| text.contains(escape));
    }

    /// Returns true if names may be looked up in `schema`, given the words collected so far.
    fn is_schema_searched(&self, schema: &str) -> bool {
        self.path.iter().any(|of_path| of_path == schema) || self.words.contains(schema)
    }

    /// Repeats the lookup until it finds nothing new. Each definition can add more words.
    fn run_to_fixpoint(&mut self) {
        loop {
            let before = self.found_item_counts();
            self.add_objects_named_by_words();
            if self.found_item_counts() == before {
                return;
            }
        }
    }

    fn found_item_counts(&self) -> (usize, usize, usize, usize, bool) {
        let CatalogDependencies { relations, functions, operators, casts, domains } =
            &self.dependencies;
        let others = operators.len() + casts.len() + domains.len();
        (
            self.words.len() + self.operators.len(),
            relations.len(),
            functions.len(),
            others,
            self.has_unknown_code,
        )
    }

    /// Adds every object that one of the words or operators collected so far may name.
    fn add_objects_named_by_words(&mut self) {
        let catalog = self.catalog;

        // The oids are listed first, because adding an object also adds words.
        let mut relation_oids = Vec::new();
        let mut function_oids = Vec::new();
        for word in &self.words {
            for relation in catalog.relations_named(word) {
                if self.is_schema_searched(&relation.schema) {
                    relation_oids.push(relation.oid);
                }
            }
            for function in catalog.functions_named(word) {
                if self.is_schema_searched(&function.schema) {
                    function_oids.push(function.oid);
                }
            }
        }

        // Unknown code may use any view and any function. Tables are omitted: where they are
        // created often, every approval would be invalidated.
        if self.has_unknown_code {
            let views = catalog.relations().iter().filter(|relation| relation.definition.is_some());
            relation_oids.extend(views.map(|view| view.oid));
            function_oids.extend(catalog.functions().iter().map(|function| function.oid));
        }

        for oid in relation_oids {
            self.add_relation(oid);
        }
        for oid in function_oids {
            self.add_function(oid);
        }
        self.add_operators();
        self.add_casts_and_domains();
    }

    /// Adds the relation `first_oid` to the objects that a statement depends on, with the functions
    /// that it runs implicitly (triggers, defaults, policies) and the relations that it involves.
    fn add_relation(&mut self, first_oid: u32) {
        let catalog = self.catalog;
        let mut pending = vec![first_oid];
        while let Some(oid) = pending.pop() {
            // Built-in objects never change.
            if oid < FIRST_USER_OID {
                continue;
            }
            let Some(relation) = catalog.relation_by_oid(oid) else { continue };
            let was_visited = self.dependencies.relations.insert(oid, relation).is_some();
            if was_visited {
                continue;
            }

            // A view's query and the column types can name further objects. Their words are
            // collected here, and the caller's next round looks them up as names.
            self.collect_words(relation.definition.as_deref().unwrap_or_default());
            for column in &relation.columns {
                // The server's own types are printed without a schema.
                if column.type_name.contains('.') {
                    self.collect_words(&column.type_name);
                }
            }
            for hook in catalog.relation_hooks(oid) {
                self.add_function(hook.function);
            }

            // Follow its children, the relations that its generated columns and policies read, and
            // those that foreign key actions change with it.
            pending.extend(catalog.child_relation_oids(oid));
            pending.extend(catalog.column_dependencies(oid).map(|dependency| dependency.source));
            for key in catalog.constraints(oid) {
                if key.has_action && key.referenced == oid {
                    pending.push(key.relation);
                }
            }
        }
    }

    /// Adds a user-defined function, and collects the words of its definition.
    fn add_function(&mut self, oid: u32) {
        if oid < FIRST_USER_OID {
            return;
        }

        let catalog = self.catalog;
        let Some(function) = catalog.function_by_oid(oid) else { return };
        let was_visited = self.dependencies.functions.insert(oid, function).is_some();
        if was_visited {
            return;
        }
        let Some(definition) = catalog.function_body(oid) else {
            self.has_unknown_code = true;
            return;
        };

        // Compiled code looks nothing up by name. Any other function without source is unknown.
        let is_compiled = matches!(function.language.as_str(), "c" | "internal");
        if let Some(source) = &definition.body {
            self.collect_words(source);
        } else if !is_compiled {
            self.has_unknown_code = true;
        }

        // Argument defaults and settings, such as a search path, can name objects too.
        self.collect_words(definition.defaults.as_deref().unwrap_or_default());
        for setting in &definition.settings {
            self.collect_words(setting);
        }

        // An aggregate runs its support functions.
        for support_oid in &definition.support {
            self.add_function(*support_oid);
        }
    }

    fn add_operators(&mut self) {
        let catalog = self.catalog;
        let written = |name: &str| self.operators.iter().any(|run| run.contains(name));
        let all = catalog.implicit_code().operators.iter();
        let found: Vec<&UserOperator> =
            all.filter(|o| self.is_schema_searched(&o.schema) && written(&o.name)).collect();
        found.iter().for_each(|operator| self.add_function(operator.function));
        self.dependencies.operators = found;
    }

    fn add_casts_and_domains(&mut self) {
        let behind = self.catalog.implicit_code();
        let named = |name: &str| {
            split_words(name).last().is_some_and(|last| self.words.contains(last))
                || !name.contains('.')
        };
        let casts: Vec<&UserCast> =
            behind.casts.iter().filter(|c| named(&c.source) && named(&c.target)).collect();
        let domains: Vec<&UserDomain> = behind.domains.iter().filter(|d| named(&d.name)).collect();
        casts.iter().for_each(|cast| self.add_function(cast.function));
        for domain in &domains {
            self.collect_words(&domain.base);
            domain.functions.iter().for_each(|function| self.add_function(*function));
        }
        self.dependencies.casts = casts;
        self.dependencies.domains = domains;
    }
}
