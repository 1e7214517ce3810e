//! Checks the analysis and the rewrite against an independent judge: PostgreSQL's column privileges.
//!
//! With constant masks, whatever the edge forwards must run as the restricted role without `permission denied`.
//! `WRIT_FUZZ_STATEMENTS` is the number of valid statements to try, and `WRIT_FUZZ_SEED` chooses them.

mod generate;
#[path = "../../../../core/sql/tests/it/server.rs"]
#[allow(dead_code)]
mod server;

use std::collections::BTreeMap;

use generate::Generator;
use server::Server;
use writ_edge_core::catalog::{CATALOG_QUERY, parse_catalog};
use writ_edge_core::hardening::Plan;
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, ColumnMasks, MaskKind};
use writ_sql::{Names, Rewrite, analyze};

const SCHEMA: &str = "
CREATE TABLE customers (id int PRIMARY KEY, name text, ssn text, tier text);
CREATE TABLE products (id int PRIMARY KEY, name text, price int);
CREATE TABLE orders (id int PRIMARY KEY, customers int, note text);
CREATE VIEW contacts AS SELECT id, ssn AS name, tier FROM customers;
CREATE TABLE visits (id int PRIMARY KEY, ssn text) PARTITION BY RANGE (id);
CREATE TABLE visits_low PARTITION OF visits FOR VALUES FROM (0) TO (10);
CREATE FUNCTION peek(anyelement) RETURNS text STABLE LANGUAGE sql AS 'SELECT max(ssn) FROM public.customers';
INSERT INTO customers VALUES (1, 'Liam', '123-45-6789', 'gold');
INSERT INTO products VALUES (1, 'lamp', 5);
INSERT INTO orders VALUES (1, 1, 'ring twice');
INSERT INTO visits VALUES (1, '123-45-6789');
";
const MASKED: [(&str, &str); 5] = [
    ("customers", "name"),
    ("customers", "ssn"),
    ("orders", "note"),
    ("visits", "ssn"),
    ("visits_low", "ssn"),
];
const ROLE: &str = "restricted";
const PERMISSION_DENIED: &str = "42501";
/// Statements and functions that are generated together.
const BATCH: usize = 1_000;
const FUNCTIONS: usize = 40;

struct World {
    server: Server,
    masks: ColumnMasks,
}

impl World {
    fn start() -> Option<Self> {
        let server = Server::start()?;
        assert_eq!(server.script(SCHEMA), "");
        let mut masks = ColumnMasks::default();
        for (table, column) in MASKED {
            let mask =
                ColumnMask { kind: MaskKind::Redact, tag: "pii.name".parse().expect("a tag") };
            masks.insert("public", table, column, mask);
        }
        masks.restrict();
        let world = Self { server, masks };
        // The role may write too, so that its read privileges also judge statements that write. It also gets what is not masked
        // and the script leaves out: a view's other columns, and the remaining system columns.
        let writes = format!(
            "GRANT INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {ROLE};
             GRANT SELECT (id, tier) ON contacts TO {ROLE};
             GRANT SELECT (xmax, cmin) ON customers, orders, visits, visits_low TO {ROLE};"
        );
        assert_eq!(world.server.script(&(world.script() + &writes)), "");
        Some(world)
    }

    fn catalog(&self) -> Catalog {
        let json = self.server.script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
        parse_catalog(json.trim()).expect("a catalog")
    }

    fn script(&self) -> String {
        Plan { catalog: &self.catalog(), masks: &self.masks, role: ROLE }.script("postgres", &[])
    }

    /// Returns what the edge forwards under the default policy, or `None` if it refuses.
    fn forwarded(&self, text: &str, catalog: &Catalog) -> Option<String> {
        let names = Names::default();
        let analysis = analyze(text, catalog, &names);
        let rewrite = analysis.rewrite(catalog, &names, &self.masks).ok();
        let is_opaque = !analysis.facts().opaque.is_empty()
            || analysis.oracles(catalog, &self.masks).into_iter().next().is_some();
        match rewrite.filter(|_| !is_opaque)? {
            Rewrite::Unchanged => Some(text.to_owned()),
            Rewrite::Text(sql) => Some(with_constant_masks(sql)),
        }
    }

    /// Runs each statement as `role` and rolls it back. Returns the SQLSTATEs of those that fail, by their index.
    fn errors(&self, role: &str, statements: &[&str]) -> BTreeMap<usize, String> {
        let mut script = format!(
            "\\set VERBOSITY sqlstate\n\\o /dev/null\nSET log_statement = none; SET ROLE {role};\n"
        );
        let first_line = 1 + script.lines().count();
        for statement in statements {
            script += &format!("BEGIN; {}; ROLLBACK;\n", statement.replace('\n', " "));
        }
        let error = |line: &str| {
            let (number, code) = line.strip_prefix("psql:<stdin>:")?.split_once(": ERROR:")?;
            Some((number.parse::<usize>().ok()? - first_line, code.trim().to_owned()))
        };
        self.server.script(&script).lines().filter_map(error).collect()
    }
}

/// A restricted session never writes, so the masks in RETURNING are the ordinary ones, which keep NULL. Makes them constants.
fn with_constant_masks(mut sql: String) -> String {
    const END: &str = " IS NULL THEN NULL::text ELSE '***'::text END";
    while let Some(end) = sql.find(END) {
        let start = sql[..end].rfind("CASE WHEN ").expect("a mask");
        sql.replace_range(start..end + END.len(), "'***'::text");
    }
    sql
}

#[derive(Debug, Default)]
struct Tally {
    valid: usize,
    /// Valid statements that would be denied without the rewrite.
    dangerous: usize,
    refused: usize,
    /// Forwarded statements that read a masked column.
    leaks: Vec<String>,
    /// Valid statements that fail for another reason after the rewrite.
    broken: Vec<String>,
}

fn judge(world: &World, texts: &[String], tally: &mut Tally) {
    let catalog = world.catalog();
    let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
    let invalid = world.errors("owner", &texts);
    let valid: Vec<&str> =
        (0..texts.len()).filter(|n| !invalid.contains_key(n)).map(|n| texts[n]).collect();
    let forward = |text: &&str| Some(((*text).to_owned(), world.forwarded(text, &catalog)?));
    let forwarded: Vec<(String, String)> = valid.iter().filter_map(forward).collect();
    tally.valid += valid.len();
    tally.refused += valid.len() - forwarded.len();
    tally.dangerous +=
        world.errors(ROLE, &valid).values().filter(|c| *c == PERMISSION_DENIED).count();
    let sent: Vec<&str> = forwarded.iter().map(|(_, sql)| sql.as_str()).collect();
    for (n, code) in world.errors(ROLE, &sent) {
        let list = if code == PERMISSION_DENIED { &mut tally.leaks } else { &mut tally.broken };
        list.push(format!("{code}: {}\n  became {}", forwarded[n].0, forwarded[n].1));
    }
}

fn shortest(list: &mut [String]) -> String {
    list.sort_by_key(String::len);
    list.iter().take(12).cloned().collect::<Vec<_>>().join("\n")
}

fn variable(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

#[test]
fn generated_statements_read_no_masked_column() {
    let Some(world) = World::start() else { return };
    let mut generator = Generator::new(variable("WRIT_FUZZ_SEED", 1) as u64);
    let mut tally = Tally::default();
    while tally.valid < variable("WRIT_FUZZ_STATEMENTS", 2_000) {
        generator.functions = 0;
        let function = |n| format!("DROP FUNCTION IF EXISTS f{n}; {};\n", generator.function(n));
        // Definitions that are not valid fail, and so do the statements that call them.
        world.server.script(&(0..FUNCTIONS).map(function).collect::<String>());
        generator.functions = FUNCTIONS;
        let texts: Vec<String> = (0..BATCH).map(|_| generator.statement()).collect();
        judge(&world, &texts, &mut tally);
    }
    let Tally { valid, dangerous, refused, mut leaks, mut broken } = tally;
    let (leaked, failed) = (leaks.len(), broken.len());
    println!(
        "{valid} valid, {dangerous} dangerous, {refused} refused, {failed} broken, {leaked} leaks"
    );
    println!("broken:\n{}", shortest(&mut broken));
    assert!(leaks.is_empty(), "{}", shortest(&mut leaks));
    assert!(3 * dangerous > valid, "control: without the rewrite, the judge objects");
    assert!(3 * (refused + failed) < 2 * valid, "refusing everything would pass too");
}

#[test]
fn ordinary_statements_keep_working_and_known_bypasses_do_not() {
    let Some(world) = World::start() else { return };
    let catalog = world.catalog();
    let ordinary = [
        "SELECT c.to_json FROM customers c",
        "SELECT c.id, c.name, count(*) FROM customers c JOIN orders o ON o.customers = c.id GROUP BY c.id",
        "SELECT c.tier, c.id FROM customers c GROUP BY 2",
        "SELECT id, ssn FROM customers WHERE id = 1 FOR UPDATE",
        "SELECT ctid, xmin, * FROM customers",
        "SELECT * FROM contacts",
        "SELECT id FROM customers TABLESAMPLE SYSTEM (100)",
        "UPDATE products SET price = 1 FROM customers c WHERE c.id = products.id RETURNING c",
    ];
    let sent = ordinary.map(|text| world.forwarded(text, &catalog).expect(text));
    assert_eq!(world.errors(ROLE, &sent.each_ref().map(String::as_str)), BTreeMap::new());
    let bypasses = [
        "SELECT xmin FROM customers xmin JOIN products p ON p.id = 1",
        "SELECT p.peek FROM products p",
        "SELECT (p).peek FROM products p",
    ];
    assert_eq!(world.errors(ROLE, &bypasses).len(), bypasses.len(), "control");
    assert_eq!(bypasses.map(|text| world.forwarded(text, &catalog)), [None, None, None]);
}

#[test]
fn the_check_reports_drift_in_both_directions() {
    let Some(world) = World::start() else { return };
    let check = |role: &str| {
        let query = Plan { catalog: &world.catalog(), masks: &world.masks, role }.check();
        world.server.script(&format!("{query};")).lines().collect::<Vec<_>>().join(", ")
    };
    assert_eq!(check("nobody"), "no_role|nobody");
    assert!(check(ROLE).contains("writes|public.customers"));
    let script = world.script();
    assert_eq!(world.server.script(&format!("{script}{script}")), "", "it can be applied again");
    assert_eq!(check(ROLE), "");
    let drift = format!(
        "GRANT SELECT (ssn) ON customers TO {ROLE}; GRANT SELECT (name) ON contacts TO PUBLIC; ALTER TABLE products ADD size int;
         ALTER FUNCTION peek SECURITY DEFINER; ALTER ROLE {ROLE} BYPASSRLS; GRANT pg_monitor TO {ROLE};
         ALTER TABLE orders RENAME TO purchases;"
    );
    assert_eq!(world.server.script(&drift), "");
    let found = check(ROLE);
    for problem in [
        "reads_masked|public.customers.ssn",
        "reads_masked|public.contacts.name",
        "not_granted|public.products.size",
        "security_definer|public.peek(anyelement)",
        "attribute|BYPASSRLS",
        "member|pg_monitor",
    ] {
        assert!(found.contains(problem), "{problem} in {found}");
    }
    assert!(world.server.script(&script).contains("does not exist"), "a table has been renamed");
    assert_eq!(check(ROLE), found, "a script that fails changes nothing");
}
