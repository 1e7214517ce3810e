//! Tests on a real server that writing a masked value back leaves the real value unchanged.

use writ_model::ColumnMasks;
use writ_model::mask::ColumnMask;
use writ_postgres::{MASK_INSERT_ERROR, MASK_OVERWRITE_ERROR, NameContext, Rewrite, analyze};
use writ_testkit::PostgresServer;

use crate::kinds::{KINDS, TYPES, masks, rewritten, schema, with_key};

#[test]
fn slow_writing_back_any_kind_of_mask_leaves_the_row_unchanged() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(&schema()), "");
    let catalog = server.read_catalog();
    for kind in KINDS {
        let columns: Vec<_> = TYPES.iter().map(|(column, ..)| (*column, *kind)).collect();
        let masked = masks(&columns);
        // What a form is filled with, as the assignments that save it.
        let filled: Vec<String> = TYPES
            .iter()
            .map(|(column, ..)| format!("'{column} = ' || quote_nullable({column}::text)"))
            .collect();
        let filled =
            format!("SELECT concat_ws(', ', {}) FROM kinds ORDER BY row", filled.join(", "));
        let saved =
            with_key(&server, "key", &format!("{};", rewritten(&catalog, &masked, &filled)));
        for (row, set) in saved.lines().enumerate() {
            let update = format!("UPDATE kinds SET {set} WHERE row = {row}");
            let text = format!("SELECT md5(k::text) FROM kinds k WHERE row = {row};");
            let script = format!(
                "BEGIN; {text} {}; {text} ROLLBACK;",
                rewritten(&catalog, &masked, &update)
            );
            let out = with_key(&server, "key", &script);
            let [before, after] = out.lines().collect::<Vec<_>>()[..] else {
                panic!("{kind} {update}: {out}")
            };
            assert_eq!(before, after, "{kind} {update}");
        }
    }
}

const PEOPLE: &str = "
CREATE TABLE people (id int PRIMARY KEY, name text NOT NULL, ssn varchar(11), born date, pay numeric(9,2), paid bool, tier text);
CREATE TABLE others (id int, name text); CREATE TABLE empty (LIKE people INCLUDING ALL);
INSERT INTO people VALUES (1, 'Ann', '113-17-1017', '1980-02-03', 4000, true, 'silver'), (2, 'Bo', NULL, '1990-01-01', 10, false, 'tin');
INSERT INTO others VALUES (1, 'Cy');";

fn people_masks() -> ColumnMasks {
    masks_with_name_mask("redact")
}

/// Returns masks that redact every sensitive column but `name`.
fn masks_with_name_mask(name_kind: &str) -> ColumnMasks {
    let mut masks = ColumnMasks::default();
    let mut add = |relation: &str, column: &str, tag: &str| {
        let kind = if column == "name" { name_kind } else { "redact" };
        let kind = kind.parse().expect("a kind");
        let tag = tag.parse().expect("a tag");
        masks.insert("public", relation, column, ColumnMask { kind, tag });
    };
    for relation in ["people", "empty"] {
        add(relation, "name", "pii.name");
        add(relation, "ssn", "pii.national_id");
        add(relation, "born", "pii.birth_date");
        add(relation, "pay", "pii.pay");
        add(relation, "paid", "pii.pay");
    }
    add("others", "name", "pii.name");
    masks
}

/// Runs `text` as the edge would, then rolls back. Returns its output and the resulting rows of
/// `people`.
fn run(server: &PostgresServer, text: &str) -> String {
    run_with_masks(server, text, &people_masks())
}

fn run_with_masks(server: &PostgresServer, text: &str, masks: &ColumnMasks) -> String {
    let catalog = server.read_catalog();
    let names = NameContext::default();
    let analysis = analyze(text, &catalog, &names);
    let sent = match analysis.rewrite(&catalog, &names, masks) {
        Ok(Rewrite::Text(text)) => text,
        Ok(Rewrite::Unchanged) => text.to_owned(),
        Err(reason) => return reason.detail().to_owned(),
    };
    let checked = analysis.check_rewrite(&sent, &catalog, &names, masks);
    assert!(checked.is_ok(), "{text} became {sent}: {checked:?}");

    let people = "SELECT * FROM people ORDER BY id";
    server.run_script(&format!("BEGIN; {sent}; {people}; ROLLBACK;")).trim().to_owned()
}

const ANN: &str = "1|Ann|113-17-1017|1980-02-03|4000.00|t";
const BO: &str = "2|Bo||1990-01-01|10.00|f|tin";

/// The ways in which forms, ORMs and scripts save a row that still contains masked values.
const SAVED: &[&str] = &[
    "UPDATE people SET name = '***', ssn = '***-**-****', born = '1900-01-01', pay = 0, paid = false, tier = 'gold' WHERE id = 1",
    "INSERT INTO people VALUES (1, '***', '***-**-****', '1900-01-01', 0, false, 'gold') ON CONFLICT (id) DO UPDATE \
     SET name = EXCLUDED.name, ssn = EXCLUDED.ssn, born = EXCLUDED.born, pay = EXCLUDED.pay, paid = EXCLUDED.paid, tier = EXCLUDED.tier",
    "UPDATE people SET name = COALESCE(NULL, name), ssn = ssn, tier = 'gold' WHERE id = 1",
    "UPDATE people SET name = COALESCE('***', name), tier = COALESCE('gold', tier) WHERE id = 1",
    "UPDATE public.people SET name = COALESCE(NULL, public.people.name), tier = 'gold' WHERE public.people.id = 1",
];

/// Ways to save a mask in which only the server can recognize it. A constant mask then cannot be left out.
const SAVED_INDIRECTLY: &[&str] = &[
    "UPDATE people SET (name, tier) = ('***', 'gold') WHERE id = 1",
    "UPDATE people p SET name = v.n, tier = v.t FROM (VALUES (1, '***', 'gold')) v(id, n, t) WHERE p.id = v.id",
    "MERGE INTO people p USING (VALUES (1, '***', 'gold')) v(id, n, t) ON p.id = v.id \
     WHEN MATCHED THEN UPDATE SET name = btrim(v.n), tier = v.t",
    // Mappers that save many at once.
    "UPDATE people SET name = CASE WHEN (id = 1) THEN '***' WHEN (id = 2) THEN 'Bo' ELSE NULL END, \
     tier = CASE id WHEN 1 THEN 'gold' ELSE tier END WHERE id IN (1, 2)",
    "UPDATE people p SET name = v.n, tier = v.t FROM unnest(ARRAY[1], ARRAY['***'], ARRAY['gold']) v(id, n, t) WHERE p.id = v.id",
    "UPDATE people p SET name = v.n, tier = v.t \
     FROM (SELECT unnest(ARRAY[1]) AS id, unnest(ARRAY['***']) AS n, 'gold' AS t) v WHERE p.id = v.id",
    // Expressions that compute the mask.
    "UPDATE people SET name = '**' || '*', tier = 'gold' WHERE id = 1",
    "UPDATE people SET name = repeat('*', 3), tier = 'gold' WHERE id = 1",
    "UPDATE people SET name = (SELECT '***'), tier = 'gold' WHERE id = 1",
    "UPDATE people SET (name, tier) = (SELECT '***', 'gold') WHERE id = 1",
    "UPDATE people SET name = ('{***}'::text[])[1], tier = 'gold' WHERE id = 1",
    "UPDATE people SET name = greatest('***', ''), tier = 'gold' WHERE id = 1",
    "UPDATE people SET name = normalize('***'), tier = 'gold' WHERE id = 1",
    "UPDATE people SET name = '{\"a\": \"***\"}'::json ->> 'a', tier = 'gold' WHERE id = 1",
    "UPDATE people SET name = (SELECT v.n FROM (VALUES ('***')) v(n)), tier = 'gold' WHERE id = 1",
    "UPDATE people SET name = left('***' || random(), 3), tier = 'gold' WHERE id = 1",
    "INSERT INTO people VALUES (1, '***', NULL, NULL, 0, NULL, 'gold') ON CONFLICT (id) DO UPDATE \
     SET (name, tier) = (SELECT EXCLUDED.name, 'gold' FROM generate_series(1, 1))",
];

#[test]
fn a_mask_that_is_saved_indirectly_keeps_the_real_value_or_fails() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(PEOPLE), "");
    let gold = format!("{ANN}|gold\n{BO}");

    // This mask shows nothing of a short name.
    let computed = masks_with_name_mask("partial(0,4)");
    for text in SAVED_INDIRECTLY {
        assert_eq!(run_with_masks(&server, text, &computed), gold, "{text}");

        let with_constant = run(&server, text);
        assert!(
            with_constant == gold || with_constant.contains(MASK_OVERWRITE_ERROR),
            "{text}: {with_constant}"
        );
    }
}

#[test]
fn saving_a_row_with_masks_preserves_the_real_values() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(PEOPLE), "");
    let gold = format!("{ANN}|gold\n{BO}");
    for text in SAVED {
        assert_eq!(run(&server, text), gold, "{text}");
    }
    // The control: as the client wrote it, the name is gone.
    let lost = server.run_script("BEGIN; UPDATE people SET name = '***' WHERE id = 1; SELECT name FROM people WHERE id = 1; ROLLBACK;");
    assert_eq!(lost, "***\n");
    // Another value is a change, and a mask that people write is one by itself.
    for (text, expected) in [
        (
            "UPDATE people SET name = 'Di', ssn = '***-**-****' WHERE id = 1",
            "1|Di|113-17-1017|1980-02-03|4000.00|t|silver",
        ),
        ("UPDATE people SET pay = 0 WHERE id = 1", "1|Ann|113-17-1017|1980-02-03|0.00|t|silver"),
        ("UPDATE people SET ssn = NULL WHERE id = 1", "1|Ann||1980-02-03|4000.00|t|silver"),
        (
            "UPDATE people SET name = COALESCE('Di', name), pay = abs(5) WHERE id = 1",
            "1|Di|113-17-1017|1980-02-03|5.00|t|silver",
        ),
        (
            "UPDATE people SET name = initcap('di'), (born, tier) = (SELECT '1981-01-01'::date, t FROM (SELECT 'x' AS t) v) WHERE id = 1",
            "1|Di|113-17-1017|1981-01-01|4000.00|t|x",
        ),
    ] {
        assert_eq!(run(&server, text), format!("{expected}\n{BO}"), "{text}");
    }
    // A form that shows part of a row may have sent these.
    for set in
        ["paid = false, tier = 'gold'", "pay = 0, name = 'Di'", "pay = abs(0), tier = 'gold'"]
    {
        let out = run(&server, &format!("UPDATE people SET {set} WHERE id = 1"));
        assert!(out.contains(MASK_OVERWRITE_ERROR), "{set}: {out}");
    }
    let twice = "UPDATE people SET pay = NULL, tier = 'x' WHERE id = 1;".repeat(2);
    assert_eq!(run(&server, &twice), format!("1|Ann|113-17-1017|1980-02-03||t|x\n{BO}"));
    let long = run(&server, "UPDATE people SET ssn = '113-17-1017-and-more' WHERE id = 1");
    assert!(long.contains("value too long"), "{long}");
}

/// Masks of these types are compared as text.
#[test]
fn mask_write_back_is_detected_for_citext_json_and_xml() {
    let server = PostgresServer::start();
    let schema = "CREATE SCHEMA ext; CREATE EXTENSION citext SCHEMA ext;
        CREATE TABLE people (id int PRIMARY KEY, mail ext.citext, doc json, paper xml);
        INSERT INTO people VALUES (1, 'Ann@x', '{}', '<a/>');";
    assert_eq!(server.run_script(schema), "");
    let catalog = server.read_catalog();
    let names = NameContext::default();
    let mut masks = ColumnMasks::default();
    for (column, tag) in [("mail", "pii.email"), ("doc", "pii.x"), ("paper", "pii.x")] {
        let kind = "redact".parse().expect("a kind");
        let tag = tag.parse().expect("a tag");
        masks.insert("public", "people", column, ColumnMask { kind, tag });
    }
    let run = |text: &str| match analyze(text, &catalog, &names).rewrite(&catalog, &names, &masks) {
        Ok(Rewrite::Text(sent)) => {
            server.run_script(&format!("BEGIN; {sent}; SELECT * FROM people; ROLLBACK;"))
        }
        other => panic!("{text}: {other:?}"),
    };
    let real = "1|Ann@x|{}|<a/>\n";
    for text in [
        "UPDATE people SET mail = '***@***.***', doc = '\"***\"', paper = '<masked/>'",
        "INSERT INTO people VALUES (1, '***@***.***', '{}') ON CONFLICT (id) DO UPDATE SET mail = EXCLUDED.mail",
    ] {
        assert_eq!(run(text), real, "{text}");
    }
    for set in ["mail = lower('***@***.***')", "doc = to_json('***'::text)"] {
        assert!(run(&format!("UPDATE people SET {set}")).contains(MASK_OVERWRITE_ERROR), "{set}");
    }
    assert_eq!(run("UPDATE people SET mail = lower('Di@x')"), real.replace("Ann@x", "di@x"));
    for text in [
        "INSERT INTO people VALUES (2, '***@***.***')",
        "INSERT INTO people (id, doc) VALUES (2, '\"***\"')",
    ] {
        assert!(run(text).contains(MASK_INSERT_ERROR), "{text}");
    }
}

#[test]
fn assignments_that_cannot_be_masks_are_not_rewritten() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(PEOPLE), "");
    let catalog = server.read_catalog();
    let names = NameContext::default();
    for (text, changed) in [
        ("UPDATE people SET born = now(), name = CURRENT_USER WHERE id = 1", false),
        ("UPDATE people SET name = gen_random_uuid() WHERE id = 1", false),
        ("UPDATE people SET name = 'Di' WHERE id = 1", false),
        ("UPDATE people SET name = concat('***') WHERE id = 1", true),
    ] {
        let rewritten = analyze(text, &catalog, &names).rewrite(&catalog, &names, &people_masks());
        assert_eq!(rewritten != Ok(Rewrite::Unchanged), changed, "{text}: {rewritten:?}");
    }
}

#[test]
fn updates_computed_from_masked_target_columns_are_refused() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(PEOPLE), "");
    for text in [
        "UPDATE people SET tier = name",
        "UPDATE people SET name = upper(name)",
        "UPDATE people SET name = NULLIF(name, 'Ann')",
        "UPDATE people SET name = name || ''",
        "UPDATE people SET name = name::varchar(1)",
        "UPDATE people SET ssn = name",
        "UPDATE people SET name = CASE WHEN name = 'Ann' THEN 'x' ELSE name END",
        "UPDATE people SET name = CASE name WHEN 'Ann' THEN 'x' ELSE name END",
        "UPDATE people SET name = greatest(name, 'B')",
        "UPDATE people SET name = COALESCE(ssn, name)",
        "UPDATE people p SET name = (SELECT p.name)::int::text",
        "UPDATE people SET (name, tier) = ROW(name, name)",
        "INSERT INTO people (id, name) VALUES (1, 'x') ON CONFLICT (id) DO UPDATE SET tier = people.name",
    ] {
        let out = run(&server, text);
        assert!(
            out.contains("reads masked columns of the table that it modifies"),
            "{text}: {out}"
        );
    }
}

#[test]
fn a_write_cannot_test_or_cast_its_masked_column() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(PEOPLE), "");
    let catalog = server.read_catalog();
    let names = NameContext::default();

    for kind in ["null", "redact", "hash"] {
        let masks = masks_with_name_mask(kind);
        let is_refused =
            |text: &str| analyze(text, &catalog, &names).rewrite(&catalog, &names, &masks).is_err();
        for text in [
            "UPDATE people SET tier = 'x' WHERE name IS NULL",
            "DELETE FROM people WHERE name IS NOT NULL",
            "UPDATE people SET name = name::text",
            "UPDATE people SET name = COALESCE(name, 'x')",
            "UPDATE people SET name = CASE WHEN tier = 'x' THEN 'x' ELSE name END",
        ] {
            assert!(is_refused(text), "{kind}: {text}");
        }
        assert!(!is_refused("UPDATE people SET name = name, tier = 'x'"), "control: {kind}");
    }
}

#[test]
fn inserting_or_copying_masks_as_data_fails() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(PEOPLE), "");
    for text in [
        "INSERT INTO people VALUES (3, '***', NULL, '1980-01-01', 1, true, 'x')",
        "INSERT INTO people (id, name, ssn, born) VALUES (3, 'Eve', '***-**-****', '1980-01-01')",
        "INSERT INTO people (id, name) VALUES (3, 'Eve'), (4, '***')",
        "INSERT INTO people (id, name, born) VALUES (3, 'Eve', '1900-01-01T00:00:00'::timestamp)",
        "INSERT INTO people (id, name, born) VALUES (3, 'Eve', 'Jan 1 1900')",
        "INSERT INTO people (id, name) VALUES (3, '***') ON CONFLICT (id) DO UPDATE SET tier = 'x'",
        "INSERT INTO people (id, name) SELECT id, p1::varchar FROM (VALUES (3, 'Eve', 0), (4, '***', 1)) AS v(id, p1, n) ORDER BY n",
    ] {
        let out = run(&server, text);
        assert!(out.contains(MASK_INSERT_ERROR), "{text}: {out}");
    }
    // A dump that is restored, and a row of its own values.
    let copied = run(
        &server,
        "INSERT INTO empty VALUES (3, '***', '***-**-****', '1900-01-01', 0, false, 'x')",
    );
    assert_eq!(copied, format!("{ANN}|silver\n{BO}"));
    let listed = "INSERT INTO people (id, name) SELECT id, name FROM (VALUES (1, '***', 0)) AS v(id, name, n) \
                  ORDER BY n ON CONFLICT (id) DO UPDATE SET tier = 'gold'";
    assert_eq!(run(&server, listed), format!("{ANN}|gold\n{BO}"), "the row is there");
    let new = run(&server, "INSERT INTO people (id, name, pay) VALUES (3, 'Eve', 0)");
    assert!(new.ends_with("\n3|Eve|||0.00||"), "{new}");
    let other_day =
        run(&server, "INSERT INTO people (id, name, born) VALUES (3, 'Eve', '1900-01-02')");
    assert!(other_day.ends_with("\n3|Eve||1900-01-02|||"), "{other_day}");
    let from_others =
        run(&server, "UPDATE people p SET name = o.name FROM others o WHERE o.id = p.id");
    assert!(from_others.contains("others.name is masked for you"), "{from_others}");
}

const VIEWS: &str = "
CREATE VIEW cards AS SELECT id, name AS called, tier FROM people;
CREATE VIEW of_cards AS SELECT id, called, tier FROM cards;
CREATE VIEW rich AS SELECT id, name, tier FROM people WHERE pay > 100;
CREATE VIEW shouted AS SELECT id, upper(name) AS name, tier FROM people;";

#[test]
fn updates_through_views_preserve_masked_values_and_cannot_read_them() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(&format!("{PEOPLE}{VIEWS}")), "");
    let gold = format!("{ANN}|gold\n{BO}");
    for text in [
        "UPDATE cards SET tier = 'gold' WHERE id = 1",
        "UPDATE cards SET called = '***', tier = 'gold' WHERE id = 1",
        "UPDATE of_cards SET called = '***', tier = 'gold'",
    ] {
        let out = run(&server, text);
        let all = text.ends_with("'gold'");
        assert_eq!(out, if all { gold.replace("tin", "gold") } else { gold.clone() }, "{text}");
    }
    assert_eq!(run(&server, "DELETE FROM cards WHERE id = 1"), BO);
    let new = run(&server, "INSERT INTO cards VALUES (3, '***', 'gold')");
    assert!(new.contains(MASK_INSERT_ERROR), "{new}");
    // Which rows are changed tells nothing of what is masked.
    for text in [
        "UPDATE cards SET tier = 'gold' WHERE called = 'Ann'",
        "DELETE FROM cards WHERE called LIKE 'A%'",
        "UPDATE rich SET tier = 'gold' WHERE id = 1",
        "UPDATE shouted SET tier = 'gold' WHERE name = 'ANN'",
        "UPDATE cards SET tier = called",
    ] {
        let out = run(&server, text);
        assert!(out.contains("reads masked columns"), "{text}: {out}");
    }
}

/// Each value that may be a mask is compared with other values. Comparing it with all of them would
/// stall the edge on a form with hundreds of fields.
#[test]
fn write_back_rewrite_size_is_linear_in_the_column_count() {
    let server = PostgresServer::start();
    let columns = |count: usize, word: &str| {
        (0..count).map(|n| format!("c{n} {word}")).collect::<Vec<_>>().join(", ")
    };
    let sizes = [100, 300];
    for count in sizes {
        let table = format!(
            "CREATE TABLE wide{count} (id int PRIMARY KEY, {});",
            columns(count, "numeric")
        );
        assert_eq!(server.run_script(&table), "");
    }
    let catalog = server.read_catalog();
    let mut masks = ColumnMasks::default();
    for count in sizes {
        for n in 0..count {
            let kind = "redact".parse().expect("a kind");
            let tag = "pii.pay".parse().expect("a tag");
            masks.insert(
                "public",
                &format!("wide{count}"),
                &format!("c{n}"),
                ColumnMask { kind, tag },
            );
        }
    }
    let [small, large] = sizes.map(|count| {
        let update = format!("UPDATE wide{count} SET {} WHERE id = 1", columns(count, "= abs(0)"));
        let text = rewritten(&catalog, &masks, &update);
        assert!(text.contains("CASE WHEN"), "control: {text}");
        text.len()
    });
    assert!(large < 4 * small, "{small} and {large} bytes");
}
