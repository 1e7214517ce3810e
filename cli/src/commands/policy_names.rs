//! Finds references to unknown databases, schemas and tables in policies.
//!
//! A rule for `Table::"shop/public/custmers"` compiles but never matches. This is only a warning,
//! because the table may be created later.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::database_reference::qualified;
use writ_proto::v1;

use crate::client::AdminClient;
use crate::failure::Result;

/// The entity types that are named by a path, with the number of path segments.
const KINDS: [(&str, usize); 3] = [("Database", 1), ("Schema", 2), ("Table", 3)];
/// The system schemas, which every database has.
const OF_SERVER: [&str; 2] = ["pg_catalog", "information_schema"];
/// Minimum Jaro-Winkler similarity (0 to 1) for suggesting a known name.
const SLIP_LIKENESS_MIN: f64 = 0.85;

/// Returns the entity references, such as `Table::"…"`, in a policy file, including those in
/// comments.
fn named(text: &str) -> BTreeSet<(&'static str, usize, String)> {
    let of_kind = |(kind, parts): &(&'static str, usize)| {
        let (kind, parts, begin) = (*kind, *parts, format!("{kind}::\""));
        let found = text.split(begin.as_str()).skip(1).filter_map(|rest| rest.split('"').next());
        found.map(move |name| (kind, parts, name.to_owned())).collect::<Vec<_>>()
    };
    KINDS.iter().flat_map(of_kind).collect()
}

/// The classified tables of each database, as `schema/table`.
type KnownTables = BTreeMap<String, BTreeSet<String>>;

fn slip(there: &KnownTables, (kind, parts, name): &(&str, usize, String)) -> Option<String> {
    let mut path = name.split('/');
    let (database, schema) = (path.next().unwrap_or_default(), path.next());
    if schema.is_some_and(|schema| OF_SERVER.contains(&schema)) && there.contains_key(database) {
        return None;
    }
    let known: BTreeSet<String> = match (there.get(database), parts) {
        // The database has not been classified yet.
        (Some(tables), 2 | 3) if tables.is_empty() => return None,
        (Some(tables), 2 | 3) => tables
            .iter()
            .map(|table| format!("{database}/{table}"))
            .map(|table| table.split('/').take(*parts).collect::<Vec<_>>().join("/"))
            .collect(),
        _ => there.keys().cloned().collect(),
    };
    let wanted = if there.contains_key(database) { name.as_str() } else { database };
    if known.contains(wanted) {
        return None;
    }
    let like = known.iter().map(|known| (strsim::jaro_winkler(known, wanted), known));
    let near = like.max_by(|(a, _), (b, _)| a.total_cmp(b));
    let near = near.filter(|(likeness, _)| *likeness >= SLIP_LIKENESS_MIN);
    let near = near.map(|(_, near)| format!("; did you mean {near}?")).unwrap_or_default();
    Some(format!("{kind}::\"{name}\" does not exist{near}"))
}

/// Returns a warning for each unknown name in `files`.
pub(super) async fn slips(
    admin: &mut AdminClient,
    files: &[v1::PolicyFile],
) -> Result<Vec<String>> {
    let named: BTreeSet<_> = files.iter().flat_map(|file| named(&file.text)).collect();
    if named.is_empty() {
        return Ok(Vec::new());
    }
    let databases = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    let mut there = KnownTables::new();
    for v1::Database { name: database, environment, .. } in databases {
        let is_meant = named.iter().any(|(_, parts, name)| {
            *parts > 1 && name.split('/').next() == Some(database.as_str())
        });
        // A policy names a database in every environment that has it.
        let tables = there.entry(database.clone()).or_default();
        if is_meant {
            let request =
                v1::ShowClassificationRequest { database: qualified(&environment, &database) };
            let columns = admin.show_classification(request).await?.into_inner().columns;
            tables.extend(columns.into_iter().map(|c| format!("{}/{}", c.schema, c.relation)));
        }
    }
    Ok(named.iter().filter_map(|one| slip(&there, one)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_nothing_has_are_told_with_the_nearest() {
        let tables = ["public/customers", "public/orders", "hr/pay"].map(str::to_owned);
        let there = KnownTables::from([
            ("shop".to_owned(), tables.into()),
            ("new".to_owned(), BTreeSet::new()),
        ]);
        let told = |text: &str| -> Vec<String> {
            named(text).iter().filter_map(|one| slip(&there, one)).collect()
        };
        let good = r#"Table::"shop/public/orders" Schema::"shop/hr" Database::"shop" Table::"new/a/b" Schema::"shop/pg_catalog""#;
        assert_eq!(told(good), [""; 0]);
        for (text, near) in [
            (r#"resource == Table::"shop/public/custmers""#, "did you mean shop/public/customers?"),
            (r#"resource in Schema::"shop/pubic""#, "did you mean shop/public?"),
            (r#"resource in Database::"shp""#, "did you mean shop?"),
            (r#"resource == Table::"shp/public/orders""#, "did you mean shop?"),
            (r#"resource == Table::"shop/zz/qqq""#, "does not exist"),
        ] {
            let told = told(text);
            assert!(matches!(&told[..], [one] if one.ends_with(near)), "{text}: {told:?}");
        }
    }
}
