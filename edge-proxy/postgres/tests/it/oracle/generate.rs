//! Generates statements whose names collide: aliases are named like columns, system columns, tables, functions and types.
//!
//! The generator knows little about PostgreSQL's scoping rules, on purpose. The server decides which statements are valid.

/// Relations and their columns. `name` and `ssn` are masked in some of them and not in others.
const RELATIONS: [(&str, &[&str]); 7] = [
    ("customers", &["id", "name", "ssn", "tier"]),
    ("public.customers", &["id", "name", "ssn", "tier"]),
    ("products", &["id", "name", "price"]),
    ("orders", &["id", "customers", "note"]),
    ("contacts", &["id", "name", "tier"]),
    ("visits", &["id", "ssn"]),
    ("visits_low", &["id", "ssn"]),
];
const NAMES: [&str; 23] = [
    "a",
    "b",
    "c",
    "xmin",
    "xmax",
    "cmin",
    "ctid",
    "tableoid",
    "id",
    "name",
    "ssn",
    "tier",
    "note",
    "price",
    "customers",
    "products",
    "orders",
    "text",
    "count",
    "to_json",
    "length",
    "peek",
    "\"coalesce\"",
];
const SYSTEM_COLUMNS: [&str; 5] = ["xmin", "xmax", "cmin", "ctid", "tableoid"];
/// Functions and casts of one row, which can be written as `row.function`.
const ROW_FUNCTIONS: [&str; 6] = ["to_json", "to_jsonb", "row_to_json", "concat", "peek", "whole"];
/// DDL after which using the relation `carrier` evaluates the expression `{}`.
const CARRIERS: [&str; 7] = [
    "CREATE TABLE carrier (a text DEFAULT {})",
    "CREATE TABLE carrier (a text CHECK ({} <> ''))",
    "CREATE TABLE carrier (a text); ALTER TABLE carrier ALTER a SET DEFAULT {}",
    "CREATE DOMAIN flip AS text DEFAULT {}; CREATE TABLE carrier (a flip)",
    "CREATE TABLE below (a text); CREATE VIEW carrier AS SELECT a FROM below WHERE {} <> ''",
    "CREATE TABLE carrier (a text); CREATE POLICY p ON carrier USING ({} <> ''); \
     ALTER TABLE carrier ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
    "CREATE TABLE carrier (a text); \
     CREATE FUNCTION flip() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM {}; RETURN NEW; END$$; \
     CREATE TRIGGER t BEFORE INSERT ON carrier FOR EACH ROW EXECUTE FUNCTION flip()",
];
const DEPTH_MAX: usize = 3;

/// An item in a FROM clause.
#[derive(Clone)]
struct Entry {
    name: String,
    columns: Vec<String>,
}

/// The entries of all enclosing queries, and the WITH queries that are visible.
#[derive(Clone, Default)]
struct Scope {
    entries: Vec<Entry>,
    ctes: Vec<Entry>,
    depth: usize,
}

pub(crate) struct Generator {
    state: u64,
    /// The number of generated functions `f0(int)`, `f1(int)`, …
    pub(crate) functions: usize,
    /// True while generating a body that PostgreSQL stores as a tree. PostgreSQL stores
    /// `(row).column` as `row.column`, which reads one column, but still requires the privilege on
    /// the whole row. The privilege check would report a false leak.
    in_stored_body: bool,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            state: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            functions: 0,
            in_stored_body: false,
        }
    }

    fn below(&mut self, count: usize) -> usize {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        usize::try_from(self.state >> 33).expect("31 bits") % count
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    fn name(&mut self) -> String {
        self.pick(&NAMES).to_owned()
    }

    pub(crate) fn statement(&mut self) -> String {
        match self.below(10) {
            0 | 1 => self.write_statement(),
            2 => format!("COPY ({}) TO STDOUT", self.query(&Scope::default(), 2).0),
            _ => {
                let width = 1 + self.below(2);
                self.query(&Scope::default(), width).0
            }
        }
    }

    /// Returns the definition of function number `n`, whose parameter has a colliding name too.
    pub(crate) fn function(&mut self, n: usize) -> String {
        let language = self.below(3);
        self.in_stored_body = language == 1;
        let parameter = self.name();
        let query = self.query(&Scope { depth: 1, ..Scope::default() }, 1).0;
        let value = format!("(SELECT q::text FROM ({query}) q LIMIT 1)");
        self.in_stored_body = false;
        let body = match language {
            0 => format!("LANGUAGE sql AS $$SELECT {value}$$"),
            1 => format!("LANGUAGE sql RETURN {value}"),
            _ => format!(
                "LANGUAGE plpgsql AS $$#variable_conflict use_column BEGIN RETURN {value}; END$$"
            ),
        };
        format!("CREATE FUNCTION f{n}({parameter} int) RETURNS text STABLE {body}")
    }

    /// Returns DDL that stores a call of `set_config` with these arguments, and a statement that runs it.
    pub(crate) fn stored_setting(&mut self, arguments: &str) -> (String, &'static str) {
        let call = format!("{}set_config({arguments}, true)", self.pick(&["", "pg_catalog."]));
        let value =
            self.pick(&["{}", "lower({})", "coalesce({}, '')", "('' || {})"]).replace("{}", &call);
        let ddl = self.pick(&CARRIERS).replace("{}", &value);
        (ddl, "INSERT INTO carrier DEFAULT VALUES; SELECT * FROM carrier")
    }

    fn write_statement(&mut self) -> String {
        let (table, columns, open) = self
            .pick(&[("customers", RELATIONS[0].1, "tier"), ("products", RELATIONS[2].1, "name")]);
        let alias = self.name();
        let mut scope = Scope { depth: 1, ..Scope::default() };
        let (other, entries) = self.range_item(&scope);
        let columns = columns.iter().map(|c| (*c).to_owned()).collect();
        scope.entries = [vec![Entry { name: alias.clone(), columns }], entries].concat();
        let value = self.value(&scope);
        let condition = self.condition(&scope);
        let returning = match self.below(2) {
            0 => format!(" RETURNING {}", self.value(&scope)),
            _ => String::new(),
        };
        match self.below(4) {
            0 => {
                format!("DELETE FROM {table} AS {alias} USING {other} WHERE {condition}{returning}")
            }
            1 => format!(
                "INSERT INTO {table} AS {alias} (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET {open} = {value}{returning}"
            ),
            2 => format!(
                "MERGE INTO {table} AS {alias} USING {other} ON {condition} WHEN {} THEN UPDATE SET {open} = {value}",
                self.pick(&["MATCHED", "NOT MATCHED BY SOURCE"])
            ),
            _ => format!(
                "UPDATE {table} AS {alias} SET {open} = {value} FROM {other} WHERE {condition}{returning}"
            ),
        }
    }

    /// Returns a query of `width` text columns, and their names.
    fn query(&mut self, outer: &Scope, width: usize) -> (String, Vec<String>) {
        let mut scope = Scope { depth: outer.depth + 1, ..outer.clone() };
        let mut sql = String::new();
        if scope.depth < DEPTH_MAX && self.below(6) == 0 {
            let name = self.name();
            let (query, columns) = self.query(&scope, 2);
            sql = format!("WITH {name} AS {}({query}) ", self.pick(&["", "MATERIALIZED "]));
            scope.ctes.push(Entry { name, columns });
        }
        let mut from = Vec::new();
        for _ in 0..=self.below(5) / 3 {
            let (item, entries) = self.range_item(&scope);
            from.push(item);
            scope.entries.extend(entries);
        }
        let names: Vec<String> = (0..width).map(|_| self.name()).collect();
        let values: Vec<String> =
            names.iter().map(|n| format!("{} AS {n}", self.value(&scope))).collect();
        sql += &format!("SELECT {} FROM {}", values.join(", "), from.join(", "));
        if self.below(3) == 0 {
            sql += &format!(" WHERE {}", self.condition(&scope));
        }
        sql += &match self.below(14) {
            0 => format!(" ORDER BY {}", self.reference(&scope)),
            1 => format!(" GROUP BY {}", self.reference(&scope)),
            2 => format!(" GROUP BY {}.id", self.pick(&scope.entries).name),
            3 => " FOR UPDATE".to_owned(),
            4 if scope.depth < DEPTH_MAX => format!(" UNION ({})", self.query(outer, width).0),
            _ => String::new(),
        };
        (sql, names)
    }

    fn range_item(&mut self, scope: &Scope) -> (String, Vec<Entry>) {
        let alias = self.name();
        let deeper = Scope { depth: scope.depth + 1, ..scope.clone() };
        let (sql, mut columns) = match self.below(if scope.depth < DEPTH_MAX { 12 } else { 7 }) {
            0 if !scope.ctes.is_empty() => {
                let with = self.pick(&scope.ctes);
                (with.name, with.columns)
            }
            1 if self.below(4) == 0 => {
                // PostgreSQL chooses the name of this item.
                let name = "\"coalesce\"".to_owned();
                return (
                    "coalesce('x')".to_owned(),
                    vec![Entry { columns: vec![name.clone()], name }],
                );
            }
            7 | 8 => {
                let (query, columns) = self.query(scope, 2);
                (format!("LATERAL ({query})"), columns)
            }
            9 if !scope.entries.is_empty() => {
                (format!("LATERAL concat({})", self.reference(scope)), vec![alias.clone()])
            }
            10 | 11 => {
                let (left, mut entries) = self.range_item(&deeper);
                let (right, more) = self.range_item(&deeper);
                entries.extend(more);
                let inside =
                    Scope { entries: [scope.entries.clone(), entries.clone()].concat(), ..deeper };
                let join = match self.below(4) {
                    0 => format!(
                        "({left} JOIN {right} USING ({}))",
                        self.pick(&["id", "name", "ssn"])
                    ),
                    1 => format!("({left} NATURAL FULL JOIN {right})"),
                    _ => format!("({left} LEFT JOIN {right} ON {})", self.condition(&inside)),
                };
                if self.below(3) > 0 {
                    return (join, entries);
                }
                (join, entries.into_iter().flat_map(|entry| entry.columns).collect())
            }
            _ => {
                let (table, columns) = self.pick(&RELATIONS);
                let columns = columns.iter().map(|c| (*c).to_owned()).collect();
                if self.below(4) == 0 {
                    let name = table.trim_start_matches("public.").to_owned();
                    return (table.to_owned(), vec![Entry { name, columns }]);
                }
                (table.to_owned(), columns)
            }
        };
        let renamed: Vec<String> =
            (0..self.below(8).saturating_sub(5)).map(|_| self.name()).collect();
        columns.iter_mut().zip(&renamed).for_each(|(column, name)| column.clone_from(name));
        let list =
            if renamed.is_empty() { String::new() } else { format!(" ({})", renamed.join(", ")) };
        (format!("{sql} AS {alias}{list}"), vec![Entry { name: alias, columns }])
    }

    /// Returns a name in one of the ways to write a column or a whole row.
    fn reference(&mut self, scope: &Scope) -> String {
        let Entry { name, columns } = self.pick(&scope.entries);
        let column = self.pick(&columns);
        match self.below(18) {
            0..=2 => name,
            3..=5 => column,
            6 => self.pick(&SYSTEM_COLUMNS).to_owned(),
            7 => format!("{name}.{}", self.pick(&SYSTEM_COLUMNS)),
            8 if !self.in_stored_body => format!("({name}).{column}"),
            9 if !self.in_stored_body => format!("{column}({name})"),
            10 => format!("{name}.{}", self.pick(&ROW_FUNCTIONS)),
            11 => format!("ROW({name}.*)"),
            12 => format!("public.{name}.{column}"),
            13 => format!("json_populate_record({name}, '{{}}')"),
            _ => format!("{name}.{column}"),
        }
    }

    fn value(&mut self, scope: &Scope) -> String {
        match self.below(12) {
            0 | 1 if scope.depth < DEPTH_MAX => format!("ARRAY({})::text", self.query(scope, 1).0),
            2 => format!("(SELECT {})::text", self.reference(scope)),
            3 if self.functions > 0 => format!("f{}(1)", self.below(self.functions)),
            4 => format!("{}({})::text", self.pick(&ROW_FUNCTIONS), self.reference(scope)),
            _ => format!("({})::text", self.reference(scope)),
        }
    }

    fn condition(&mut self, scope: &Scope) -> String {
        match self.below(4) {
            0 if scope.depth < DEPTH_MAX => format!("EXISTS ({})", self.query(scope, 1).0),
            // Not a bare column: masks keep NULL, so a write may test its target's masked columns for it.
            1 => format!("{} IS NOT NULL", self.value(scope)),
            _ => format!("{} <> {}", self.value(scope), self.value(scope)),
        }
    }
}
