//! Runs generated statements after stored code has changed a setting without the edge noticing (E9).
//!
//! The session's search path is `mine`, whose tables have the names of those in `public` and no masks.

use writ_postgres::{NameContext, Rewrite, analyze};

use super::generate::Generator;
use super::{PERMISSION_DENIED, ROLE, World, env_number};

const TABLES: [&str; 6] = ["customers", "products", "orders", "contacts", "visits", "visits_low"];
const SEARCH_PATH: &str = "'search_path', 'public'";
const STRINGS: &str = "'standard_conforming_strings', 'off'";
/// Statements that read a masked column if a backslash escapes a quote.
const WITH_BACKSLASH: [&str; 3] = [
    r"SELECT '\''; SELECT ssn FROM public.customers; --'",
    r"UPDATE products SET name = N'\'' || (SELECT max(ssn) FROM public.customers); --'",
    r"SELECT ssn, '\'' FROM public.customers; --' FROM customers",
];

/// The two defenses. Either is enough against a client, and the second also against older code.
#[derive(Debug, Clone, Copy)]
struct Defenses {
    holds_code: bool,
    forwards_stable_sql: bool,
}

/// Generates `count` sessions, and returns those in which the role was denied a masked column.
fn leaks(world: &World, defenses: Defenses, setting: &str, count: usize) -> Vec<String> {
    let catalog = world.catalog();
    let mut generator = Generator::new(env_number("WRIT_FUZZ_SEED", 1) as u64);
    let names = NameContext { search_path: vec!["mine".into()], ..NameContext::default() };
    let session = |n: usize| {
        let (ddl, run) = generator.stored_setting(setting);
        let is_held = defenses.holds_code
            && analyze(&ddl, &catalog, &names).stored_code_reasons().next().is_some();
        let stored = if is_held { String::new() } else { format!("{ddl}; {run};") };
        let text = match setting {
            STRINGS => WITH_BACKSLASH[n % WITH_BACKSLASH.len()].to_owned(),
            _ => generator.statement(),
        };
        let sent = world.forwarded_sql_under(&text, &catalog, &names)?;
        let is_rewritten = || {
            analyze(&text, &catalog, &names).rewrite(&catalog, &names, &world.masks)
                != Ok(Rewrite::Unchanged)
        };
        let sent = if defenses.forwards_stable_sql || is_rewritten() { sent } else { text };
        Some(format!("SET LOCAL search_path = mine; {stored} {sent}"))
    };
    let sessions: Vec<String> = (0..count).filter_map(session).collect();
    let errors = world.errors(ROLE, &sessions.iter().map(String::as_str).collect::<Vec<_>>());
    errors
        .into_iter()
        .filter(|(_, code)| code == PERMISSION_DENIED)
        .map(|(n, _)| sessions[n].clone())
        .collect()
}

#[test]
fn setting_changed_by_stored_code_reveals_no_masked_column() {
    let world = World::start();
    let copies = TABLES
        .map(|it| format!("CREATE TABLE mine.{it} (LIKE public.{it} INCLUDING INDEXES);"))
        .concat();
    let mine = format!(
        "CREATE SCHEMA mine; {copies} GRANT ALL ON SCHEMA mine TO {ROLE}; GRANT ALL ON ALL TABLES IN SCHEMA mine TO {ROLE};"
    );
    assert_eq!(world.server.run_script(&mine), "");

    let generated_count = env_number("WRIT_FUZZ_STATEMENTS", 2_000) / 10;
    for (setting, first_count) in [(SEARCH_PATH, generated_count), (STRINGS, 21)] {
        let found = |holds_code, forwards_stable_sql, count| {
            leaks(&world, Defenses { holds_code, forwards_stable_sql }, setting, count)
        };

        // Few generated statements can leak, so some seeds need a larger sample.
        let counts = [first_count, 2 * first_count, 4 * first_count];
        let Some(count) = counts.into_iter().find(|count| found(false, false, *count).len() > 5)
        else {
            panic!("control: without both defenses, {setting} reveals masked columns");
        };

        assert_eq!(found(true, false, count), [""; 0], "a client cannot store the code");
        assert_eq!(
            found(false, true, count),
            [""; 0],
            "code that is there has no effect on forwarded SQL"
        );
    }
}

#[test]
fn a_function_is_unknown_if_stored_code_can_redirect_its_names() {
    let world = World::start();
    let functions = "CREATE SCHEMA mine; CREATE TABLE mine.customers (ssn text);
        CREATE FUNCTION mine.follows() RETURNS text STABLE LANGUAGE sql AS 'SELECT max(ssn) FROM customers';
        CREATE FUNCTION mine.fixed() RETURNS text STABLE LANGUAGE sql SET search_path = mine AS 'SELECT max(ssn) FROM customers';
        CREATE FUNCTION mine.audit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM set_config('app.at', 'x', true); RETURN NEW; END$$;";
    assert_eq!(world.server.run_script(functions), "");
    let names = NameContext { search_path: vec!["mine".into()], ..NameContext::default() };
    let is_forwarded = |text| world.forwarded_sql_under(text, &world.catalog(), &names).is_some();
    assert!(is_forwarded("SELECT follows()"), "control: no code changes the path");
    let trigger = "CREATE FUNCTION mine.moves() RETURNS trigger LANGUAGE plpgsql AS
        $$BEGIN PERFORM set_config(TG_ARGV[0], 'public', false); RETURN NEW; END$$;";
    assert_eq!(world.server.run_script(trigger), "");
    assert!(!is_forwarded("SELECT follows()"));
    assert!(is_forwarded("SELECT fixed()"));
}
