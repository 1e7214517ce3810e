//! Checks the analysis and the rewrite against an independent judge: PostgreSQL's column privileges.
//!
//! With constant masks, whatever the edge forwards must run as the restricted role without `permission denied`.
//! `WRIT_FUZZ_STATEMENTS` is the number of valid statements to try, and `WRIT_FUZZ_SEED` chooses them.

mod generate;
mod session_state;

use std::collections::BTreeMap;

use generate::Generator;
use writ_decision::limited_roles::LimitedRole;
use writ_edge_postgres::catalog::{CATALOG_QUERY, parse_catalog};
use writ_edge_postgres::policy_gate::hardening::{
    ReadableColumns, RolePlan, ServerRoles, privileges_query,
};
use writ_model::config::{Database, LoginKind};
use writ_model::limited_role::RoleSettings;
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, ColumnMasks, MaskKind};
use writ_postgres::{NameContext, Rewrite, analyze, convert_to_escape_strings};
use writ_testkit::PostgresServer;

const SCHEMA: &str = "
CREATE TABLE customers (id int PRIMARY KEY, name text, ssn text, tier text);
CREATE TABLE products (id int PRIMARY KEY, name text, price int);
CREATE TABLE orders (id int PRIMARY KEY, customers int, note text);
CREATE VIEW contacts AS SELECT id, ssn AS name, tier FROM customers;
CREATE TABLE visits (id int PRIMARY KEY, ssn text) PARTITION BY RANGE (id);
CREATE TABLE visits_low PARTITION OF visits FOR VALUES FROM (0) TO (10);
CREATE FUNCTION peek(anyelement) RETURNS text STABLE LANGUAGE sql AS 'SELECT max(ssn) FROM public.customers';
CREATE DOMAIN whole AS customers;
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
const ROLE_PREFIX: &str = "shop";
const ROLE: &str = "shop_restricted";
const PERMISSION_DENIED: &str = "42501";
/// The number of statements generated per batch.
const BATCH: usize = 1_000;
const FUNCTIONS: usize = 40;

fn ordinary_masks() -> ColumnMasks {
    let mut masks = ColumnMasks::default();
    for (table, column) in MASKED {
        let mask = ColumnMask { kind: MaskKind::Redact, tag: "pii.name".parse().expect("a tag") };
        masks.insert("public", table, column, mask);
    }
    masks
}

fn entry() -> Database {
    Database { username: "postgres".to_owned(), ..writ_testkit::config::shop() }
}

fn role_settings(prefix: &str) -> RoleSettings {
    RoleSettings { prefix: prefix.to_owned(), secret: None }
}

struct World {
    server: PostgresServer,
    masks: ColumnMasks,
}

impl World {
    fn start() -> Self {
        let server = PostgresServer::start();
        assert_eq!(server.run_script(SCHEMA), "");
        let mut masks = ordinary_masks();
        masks.replace_with_constants();
        masks.mark_for_limited_role();
        let world = Self { server, masks };
        // The role may write too, so that its read privileges also judge statements that write. It also gets what is not masked
        // and the script leaves out: a view's other columns, and the remaining system columns.
        let writes = format!(
            "GRANT INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {ROLE};
             GRANT SELECT (id, tier) ON contacts TO {ROLE};
             GRANT SELECT (xmax, cmin) ON customers, orders, visits, visits_low TO {ROLE};"
        );
        assert_eq!(world.server.run_script(&(world.role_script() + &writes)), "");
        world
    }

    fn catalog(&self) -> Catalog {
        let json =
            self.server.run_script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
        parse_catalog(json.trim()).expect("a catalog")
    }

    /// Calls `with` with the plan of the restricted role whose name starts with `prefix`.
    fn with_plan<T>(&self, prefix: &str, with: impl FnOnce(RolePlan<'_>) -> T) -> T {
        let role = &LimitedRole::base(&role_settings(prefix), LoginKind::Restricted);
        let json = self.server.run_script(&format!("{};", privileges_query(&entry(), role)));
        let privileges = &serde_json::from_str(&json).expect(&json);
        let readable = &ReadableColumns::with_masks(&self.catalog(), &self.masks);
        with(RolePlan { role, readable, inherited: None, privileges })
    }

    fn role_script(&self) -> String {
        let query = ServerRoles::query(&entry(), &role_settings(ROLE_PREFIX));
        let json = self.server.run_script(&format!("{query};"));
        let server: ServerRoles = serde_json::from_str(&json).expect(&json);

        self.with_plan(ROLE_PREFIX, |plan| {
            let creation = server.creation_sql(&entry(), plan.role, false);
            format!("BEGIN;\n{creation}\n{}\nCOMMIT;\n", plan.grants_sql())
        })
    }

    /// Returns what the edge forwards under the default policy, or `None` if it refuses.
    fn forwarded_sql(&self, text: &str, catalog: &Catalog) -> Option<String> {
        self.forwarded_sql_under(text, catalog, &NameContext::default())
    }

    fn forwarded_sql_under(
        &self,
        text: &str,
        catalog: &Catalog,
        names: &NameContext,
    ) -> Option<String> {
        let analysis = analyze(text, catalog, names);
        let rewrite = analysis.rewrite(catalog, names, &self.masks).ok();
        let is_opaque = !analysis.facts().opaque.is_empty()
            || analysis
                .stored_code_reasons()
                .chain(analysis.mask_oracle_reasons(catalog, &self.masks))
                .next()
                .is_some();
        if is_opaque {
            return None;
        }

        let sql = match rewrite? {
            Rewrite::Unchanged => analysis.qualified_sql(text).unwrap_or_else(|| text.to_owned()),
            Rewrite::Text(sql) => sql,
        };
        Some(convert_to_escape_strings(&sql).unwrap_or(sql))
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
        self.server.run_script(&script).lines().filter_map(error).collect()
    }
}

#[derive(Debug, Default)]
struct Tally {
    valid: usize,
    /// Valid statements that would be denied without the rewrite.
    unsafe_unmasked: usize,
    refused: usize,
    /// Forwarded statements that read a masked column.
    leaks: Vec<String>,
    /// Valid statements that fail for another reason after the rewrite.
    failed: Vec<String>,
}

fn check_for_leaks(world: &World, functions: &[String], texts: &[String], tally: &mut Tally) {
    let catalog = world.catalog();
    let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
    let invalid = world.errors("owner", &texts);
    let valid: Vec<&str> =
        (0..texts.len()).filter(|n| !invalid.contains_key(n)).map(|n| texts[n]).collect();
    let forward = |text: &&str| Some(((*text).to_owned(), world.forwarded_sql(text, &catalog)?));
    let forwarded: Vec<(String, String)> = valid.iter().filter_map(forward).collect();
    tally.valid += valid.len();
    tally.refused += valid.len() - forwarded.len();
    tally.unsafe_unmasked +=
        world.errors(ROLE, &valid).values().filter(|c| *c == PERMISSION_DENIED).count();
    let sent: Vec<&str> = forwarded.iter().map(|(_, sql)| sql.as_str()).collect();
    for (n, code) in world.errors(ROLE, &sent) {
        let list = if code == PERMISSION_DENIED { &mut tally.leaks } else { &mut tally.failed };
        let (text, sql) = &forwarded[n];
        let is_called = |(n, _): &(usize, &String)| text.contains(&format!("f{n}("));
        let called: String =
            functions.iter().enumerate().filter(is_called).map(|f| &**f.1).collect();
        list.push(format!("{code}: {text}\n  became {sql}\n{called}"));
    }
}

fn shortest_examples(list: &mut [String]) -> String {
    list.sort_by_key(String::len);
    list.iter().take(12).cloned().collect::<Vec<_>>().join("\n")
}

fn env_number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

#[test]
fn generated_statements_read_no_masked_column() {
    let world = World::start();
    let mut generator = Generator::new(env_number("WRIT_FUZZ_SEED", 1) as u64);
    let mut tally = Tally::default();
    while tally.valid < env_number("WRIT_FUZZ_STATEMENTS", 2_000) {
        generator.functions = 0;
        let function = |n| format!("DROP FUNCTION IF EXISTS f{n}; {};\n", generator.function(n));
        // Definitions that are not valid fail, and so do the statements that call them.
        let functions: Vec<String> = (0..FUNCTIONS).map(function).collect();
        world.server.run_script(&functions.concat());
        generator.functions = FUNCTIONS;
        let texts: Vec<String> = (0..BATCH).map(|_| generator.statement()).collect();
        check_for_leaks(&world, &functions, &texts, &mut tally);
    }
    let Tally { valid, unsafe_unmasked, refused, mut leaks, failed: mut broken } = tally;
    let leaked = leaks.len();
    let failed = broken.len();
    println!(
        "{valid} valid, {unsafe_unmasked} dangerous, {refused} refused, {failed} broken, {leaked} leaks"
    );
    println!("broken:\n{}", shortest_examples(&mut broken));
    assert!(leaks.is_empty(), "{}", shortest_examples(&mut leaks));
    assert!(3 * unsafe_unmasked > valid, "control: without the rewrite, the judge objects");
    // A third of the statements call a function that reads a masked column, or use one of a write's target.
    assert!(5 * refused < 2 * valid && 50 * failed < valid, "refusing everything would pass too");
}

#[test]
fn ordinary_statements_keep_working_and_known_bypasses_do_not() {
    let world = World::start();
    let catalog = world.catalog();
    let ordinary = [
        "SELECT c.to_json FROM customers c",
        "SELECT c.id, c.name, count(*) FROM customers c JOIN orders o ON o.customers = c.id GROUP BY c.id",
        "SELECT c.tier, c.id FROM customers c GROUP BY 2",
        "SELECT c, to_json(c.*), (c).tier, count(*) FROM customers c GROUP BY c.id",
        "SELECT c.tier FROM customers c, orders o GROUP BY (c.id, o.id), ROLLUP (o.customers)",
        "SELECT public.customers.id FROM public.customers WHERE id IN (SELECT public.customers.id FROM public.customers)",
        "DELETE FROM customers a USING customers b WHERE a.ctid < b.ctid AND a.tier = b.tier",
        "SELECT id, ssn FROM customers WHERE id = 1 FOR UPDATE",
        "SELECT ctid, xmin, * FROM customers",
        "SELECT * FROM contacts",
        "SELECT id FROM customers TABLESAMPLE SYSTEM (100)",
        "UPDATE products SET price = 1 FROM customers c WHERE c.id = products.id RETURNING c",
    ];
    let sent = ordinary.map(|text| world.forwarded_sql(text, &catalog).expect(text));
    assert_eq!(world.errors(ROLE, &sent.each_ref().map(String::as_str)), BTreeMap::new());
    let bypasses = [
        "SELECT xmin FROM customers xmin JOIN products p ON p.id = 1",
        "SELECT p.peek FROM products p",
        "SELECT (p).peek FROM products p",
    ];
    assert_eq!(world.errors(ROLE, &bypasses).len(), bypasses.len(), "control");
    assert_eq!(bypasses.map(|text| world.forwarded_sql(text, &catalog)), [None, None, None]);
}

#[test]
fn a_name_keeps_its_meaning_when_the_rewrite_changes_its_spelling() {
    let mut world = World::start();
    let catalog = world.catalog();
    // ON cannot see the first item of this FROM list, so a name there means the target of the UPDATE.
    let hidden = |alias: &str, first: &str, value: &str| {
        format!(
            "UPDATE customers {alias} SET tier = 'x' RETURNING (SELECT (SELECT 1 FROM {first}, products p JOIN products q \
             ON {value}::text <> '') FROM customers m (z))"
        )
    };
    let texts = [
        hidden("z", "customers z", "json_populate_record(z, '{}')"),
        hidden("customers", "public.customers", "public.customers.ssn"),
        hidden("c", "(SELECT) c", "c.whole"),
        "MERGE INTO customers z USING customers m (z) ON false WHEN NOT MATCHED BY SOURCE AND z::text > '' THEN DELETE".to_owned(),
        "INSERT INTO customers (id, ssn) SELECT 2, peek FROM (VALUES (1)) v".to_owned(),
        r#"SELECT (SELECT current_setting("coalesce".name) FROM coalesce('role')) FROM pg_settings "coalesce""#.to_owned(),
    ];
    for masks in [world.masks.clone(), ordinary_masks()] {
        world.masks = masks;
        let sent = texts.each_ref().map(|text| world.forwarded_sql(text, &catalog));
        let [row, schema, cast, merge, insert, setting] = sent;
        assert!(row.is_none_or(|sql| !sql.contains("z.*")));
        assert!(insert.is_none_or(|sql| !sql.contains("v.peek")));
        assert_eq!([schema, cast, merge, setting], [None, None, None, None]);
    }
    let returning = "UPDATE customers c SET tier = 'x' RETURNING (SELECT ssn FROM abs(1) c)";
    let sent = world.forwarded_sql(returning, &catalog).expect("forwarded");
    assert!(sent.contains("'***'") && !sent.contains("ssn"), "{sent}");
}

#[test]
fn a_security_barrier_holds_when_its_view_is_inlined() {
    let world = World::start();
    // The view hides the only product, whose name is no number.
    let probe = "SELECT * FROM cheap WHERE name::int = 0";
    let errors = || {
        let sent = world.forwarded_sql(probe, &world.catalog()).expect("forwarded");
        world.errors(ROLE, &[&sent]).len()
    };
    let definition = "CREATE VIEW cheap WITH (security_barrier = on) AS SELECT id, name FROM products \
                      WHERE price IN (SELECT id + 0 FROM customers GROUP BY id HAVING random() >= 0);";
    assert_eq!(world.server.run_script(definition), "");
    assert_eq!(errors(), 0);
    assert_eq!(world.server.run_script("ALTER VIEW cheap RESET (security_barrier);"), "");
    assert_eq!(errors(), 1, "control: without a barrier the condition sees hidden rows");
}

#[test]
fn a_role_needs_no_privilege_on_a_column_with_a_constant_mask() {
    let mut world = World::start();
    let catalog = world.catalog();
    world.masks = ordinary_masks();
    let texts = ["SELECT id, tier FROM customers", "SELECT id, ssn FROM customers"];
    let sent = texts.map(|text| world.forwarded_sql(text, &catalog).expect(text));
    assert_ne!(sent[0], texts[0], "it is rewritten");
    assert_eq!(world.errors(ROLE, &sent.each_ref().map(String::as_str)), [].into());
    assert_eq!(world.errors(ROLE, &texts), [(1, PERMISSION_DENIED.to_owned())].into(), "control");
}

#[test]
fn role_check_reports_missing_and_excess_privileges() {
    let world = World::start();
    let check = |prefix: &str| {
        let problems = world.with_plan(prefix, |plan| plan.find_role_problems());
        problems
            .iter()
            .map(|it| format!("{}|{}", it.kind, it.object))
            .collect::<Vec<_>>()
            .join(", ")
    };
    assert_eq!(check("nobody"), "no_role|nobody_restricted");
    assert!(check(ROLE_PREFIX).contains("excess|public.customers"));
    let script = world.role_script();
    assert_eq!(
        world.server.run_script(&format!("{script}{script}")),
        "",
        "it can be applied again"
    );
    assert_eq!(check(ROLE_PREFIX), "");
    let drift = format!(
        "GRANT SELECT (ssn) ON customers TO {ROLE}; GRANT SELECT (name) ON contacts TO PUBLIC; ALTER TABLE products ADD size int;
         ALTER FUNCTION peek SECURITY DEFINER; ALTER ROLE {ROLE} BYPASSRLS; GRANT pg_monitor TO {ROLE};
         ALTER TABLE orders RENAME TO purchases;"
    );
    assert_eq!(world.server.run_script(&drift), "");
    let found = check(ROLE_PREFIX);
    for problem in [
        "reads_masked|public.customers.ssn",
        "reads_masked|public.contacts.name",
        "not_granted|public.products",
        "security_definer|public.peek(anyelement)",
        "attribute|BYPASSRLS",
        "member|pg_monitor",
    ] {
        assert!(found.contains(problem), "{problem} in {found}");
    }
    assert!(
        world.server.run_script(&script).contains("does not exist"),
        "a table has been renamed"
    );
    assert_eq!(check(ROLE_PREFIX), found, "a script that fails changes nothing");
}
