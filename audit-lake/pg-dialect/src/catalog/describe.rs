//! Formats catalog objects as names and definitions, and resolves names to OIDs.

use datafusion::error::Result;
use writ_model::sqlstate::{SqlState, UNDEFINED_FUNCTION, UNDEFINED_TABLE};

use super::populate::{PG_CATALOG_OID, PUBLIC_SCHEMA_OID};
use super::{CatalogRow, PgCatalog};
use crate::error::{INVALID_VALUE, UNDEFINED_OBJECT, pg_error, quote_for_error, unsupported};
use crate::functions::quote_ident;
use crate::typing::split_type_name_and_modifiers;
use crate::values::PgValue;

/// The OID and name of the role that owns every object.
pub(crate) const OWNER_ROLE: (i64, &str) = (10, "writ");
/// Types whose SQL name differs from their catalog name, as (catalog name, SQL name).
const SQL_TYPE_NAMES: [(&str, &str); 14] = [
    ("bool", "boolean"),
    ("int2", "smallint"),
    ("int4", "integer"),
    ("int8", "bigint"),
    ("float4", "real"),
    ("float8", "double precision"),
    ("varchar", "character varying"),
    ("bpchar", "character"),
    ("char", "\"char\""),
    ("varbit", "bit varying"),
    ("time", "time without time zone"),
    ("timetz", "time with time zone"),
    ("timestamp", "timestamp without time zone"),
    ("timestamptz", "timestamp with time zone"),
];

/// Splits a qualified name such as `schema."Table"` into its identifiers.
pub(crate) fn split_qualified_name(name: &str) -> Result<Vec<String>> {
    let invalid_name = || {
        let message = format!("string is not a valid identifier: {}", quote_for_error(name));
        pg_error(INVALID_VALUE, message)
    };

    let mut parts = Vec::new();
    let mut part = String::new();
    let mut is_quoted = false;
    let mut letters = name.trim().chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            // Inside quotes, a doubled quote stands for one.
            '"' if is_quoted && letters.next_if_eq(&'"').is_some() => part.push('"'),
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => part.push(letter),
            '.' => parts.push(std::mem::take(&mut part)),
            // Outside quotes, names are folded to lower case and whitespace is ignored.
            _ if letter.is_alphanumeric() || "_$".contains(letter) => {
                part.push(letter.to_ascii_lowercase())
            }
            _ if letter.is_whitespace() => {}
            _ => return Err(invalid_name()),
        }
    }
    parts.push(part);

    let has_unclosed_quote = is_quoted;
    if has_unclosed_quote || parts.iter().any(String::is_empty) {
        return Err(invalid_name());
    }
    Ok(parts)
}

impl PgCatalog {
    /// Returns the name of a type as `format_type` prints it.
    pub(crate) fn format_type_name(&self, number: i64, modifier: Option<i64>) -> String {
        let Some(kind) = self.row_by_oid("pg_type", number) else {
            return if number == 0 { "-" } else { "???" }.to_owned();
        };

        let own = kind.text("typname");
        if own.starts_with('_') && kind.int("typelem") != 0 {
            return format!("{}[]", self.format_type_name(kind.int("typelem"), modifier));
        }

        let name =
            SQL_TYPE_NAMES.iter().find(|(short, _)| *short == own).map_or(own, |(_, long)| long);
        // A type modifier includes the four-byte varlena header.
        match (own, modifier.filter(|modifier| *modifier >= 0)) {
            ("varchar" | "bpchar", Some(length)) => format!("{name}({})", length - 4),
            ("numeric", Some(both)) => {
                format!("{name}({},{})", (both - 4) >> 16, (both - 4) & 0xffff)
            }
            (_, Some(decimals)) if own.starts_with("time") => {
                name.replacen(' ', &format!("({decimals}) "), 1)
            }
            _ => name.to_owned(),
        }
    }

    /// Returns true if the object is on the search path, or `None` if it does not exist.
    pub(crate) fn is_on_search_path(&self, table: &str, number: i64) -> Option<bool> {
        let row = self.row_by_oid(table, number)?;
        let columns = [
            "relnamespace",
            "typnamespace",
            "pronamespace",
            "oprnamespace",
            "collnamespace",
            "opcnamespace",
            "opfnamespace",
        ];
        Some(
            columns
                .iter()
                .any(|column| [PG_CATALOG_OID, PUBLIC_SCHEMA_OID].contains(&row.int(column))),
        )
    }

    /// Returns the name that `::regclass` and the other OID alias types print for an OID, or `None`
    /// if there is no such object.
    pub(crate) fn oid_to_name(&self, alias_type: &str, oid: i64) -> Option<String> {
        // OID 0 means "no object", which PostgreSQL prints as a dash.
        if oid == 0 {
            return Some("-".to_owned());
        }

        match alias_type {
            "regclass" => {
                let relation = self.row_by_oid("pg_class", oid)?;
                let name = quote_ident(relation.text("relname"));
                // A relation outside the search path is qualified with its schema.
                if self.is_on_search_path("pg_class", oid) == Some(false) {
                    let schema = self.oid_to_name("regnamespace", relation.int("relnamespace"))?;
                    return Some(format!("{schema}.{name}"));
                }
                Some(name)
            }
            "regtype" => {
                let exists = self.row_by_oid("pg_type", oid).is_some();
                exists.then(|| self.format_type_name(oid, None))
            }
            "regnamespace" => {
                let schema = self.row_by_oid("pg_namespace", oid)?;
                Some(quote_ident(schema.text("nspname")))
            }
            "regproc" | "regprocedure" => self.functions.get(&oid).cloned(),
            "regoper" | "regoperator" => {
                let operator = self.row_by_oid("pg_operator", oid)?;
                Some(operator.text("oprname").to_owned())
            }
            // The catalog has a single role, which owns every object.
            _ => {
                let (owner_oid, owner_name) = OWNER_ROLE;
                (oid == owner_oid).then(|| owner_name.to_owned())
            }
        }
    }

    /// Resolves a name to an OID, as a cast to `regclass` or another OID alias type does.
    pub(crate) fn resolve_name_to_oid(&self, alias_type: &str, input: &str) -> Result<i64> {
        const INVALID_SCHEMA_NAME: SqlState = SqlState("3F000");

        // A number is taken as the OID itself, whether or not such an object exists.
        if let Ok(oid) = input.parse() {
            return Ok(oid);
        }

        let not_found = |noun: &str, state: SqlState| {
            pg_error(state, format!("{noun} {} does not exist", quote_for_error(input)))
        };

        match alias_type {
            "regtype" => self.type_oid(input).ok_or_else(|| not_found("type", UNDEFINED_OBJECT)),
            "regclass" => {
                let mut parts = split_qualified_name(input)?;
                let name = parts.pop().unwrap_or_default();
                let schema = parts.pop();
                self.find_relation_oid(schema.as_deref(), &name)
                    .ok_or_else(|| not_found("relation", UNDEFINED_TABLE))
            }
            "regnamespace" => {
                let name = split_qualified_name(input)?.concat();
                self.find_schema_oid(&name).ok_or_else(|| not_found("schema", INVALID_SCHEMA_NAME))
            }
            "regproc" => {
                // Functions are looked up by name alone, so a schema is ignored.
                let wanted_name = split_qualified_name(input)?.pop();
                for (oid, name) in &self.functions {
                    if wanted_name.as_ref() == Some(name) {
                        return Ok(*oid);
                    }
                }
                Err(not_found("function", UNDEFINED_FUNCTION))
            }
            other => Err(unsupported(format!("names as {other}"))),
        }
    }

    /// Returns the OID of the schema called `name`.
    fn find_schema_oid(&self, name: &str) -> Option<i64> {
        let schema = self.rows("pg_namespace").find(|row| row.text("nspname") == name)?;
        Some(schema.int("oid"))
    }

    /// Returns the OID of the relation called `name` in `schema`, or else on the search path if no
    /// schema is given.
    fn find_relation_oid(&self, schema: Option<&str>, name: &str) -> Option<i64> {
        let schema_oids = match schema {
            Some(schema) => vec![self.find_schema_oid(schema)?],
            None => vec![PG_CATALOG_OID, PUBLIC_SCHEMA_OID],
        };

        let is_match = |row: &CatalogRow<'_>| {
            row.text("relname") == name && schema_oids.contains(&row.int("relnamespace"))
        };
        let relation = self.rows("pg_class").find(is_match)?;
        Some(relation.int("oid"))
    }

    fn type_oid(&self, input: &str) -> Option<i64> {
        let (name, _) =
            split_type_name_and_modifiers(&input.to_lowercase().replace("pg_catalog.", ""));
        let item = name.trim_end_matches("[]");
        let short = SQL_TYPE_NAMES
            .iter()
            .chain(&[("int4", "int"), ("numeric", "decimal")])
            .find(|(_, long)| *long == item)
            .map_or(item, |(short, _)| short);
        self.rows("pg_type")
            .find(|row| row.text("typname") == short.trim_matches('"'))
            .map(|row| row.int(if item == name { "oid" } else { "typarray" }))
    }

    fn format_column_list(&self, relation: i64, places: &[PgValue<'_>]) -> String {
        let name = |place: &PgValue<'_>| {
            self.rows_by_oid("pg_attribute", relation)
                .find(|column| column.int("attnum") == place.int())
        };
        places
            .iter()
            .filter_map(name)
            .map(|column| quote_ident(column.text("attname")))
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Returns the definition of an index or, if `place` is positive, the name of that key column.
    pub(crate) fn index_definition(&self, number: i64, place: i64) -> Option<String> {
        let index = self.row_by_oid("pg_index", number)?;
        let table = index.int("indrelid");
        let keys = index.get("indkey").items();
        if let Ok(at) = usize::try_from(place - 1) {
            return Some(self.format_column_list(table, keys.get(at..=at).unwrap_or_default()));
        }
        let name = self.oid_to_name("regclass", number)?;
        let unique = if index.int("indisunique") == 0 { "" } else { "UNIQUE " };
        Some(format!(
            "CREATE {unique}INDEX {name} ON {} USING btree ({})",
            self.oid_to_name("regclass", table)?,
            self.format_column_list(table, keys)
        ))
    }

    pub(crate) fn constraint_definition(&self, number: i64) -> Option<String> {
        let it = self.row_by_oid("pg_constraint", number)?;
        let own = self.format_column_list(it.int("conrelid"), it.get("conkey").items());
        let other = it.int("confrelid");
        match it.text("contype") {
            "p" => Some(format!("PRIMARY KEY ({own})")),
            "u" => Some(format!("UNIQUE ({own})")),
            "f" => Some(format!(
                "FOREIGN KEY ({own}) REFERENCES {}({}) NOT VALID",
                self.oid_to_name("regclass", other)?,
                self.format_column_list(other, it.get("confkey").items())
            )),
            _ => None,
        }
    }

    pub(crate) fn format_argument_types(&self, function: i64) -> Option<String> {
        let kinds = self.row_by_oid("pg_proc", function)?.get("proargtypes").items().iter();
        Some(
            kinds
                .map(|kind| self.format_type_name(kind.int(), None))
                .collect::<Vec<_>>()
                .join(", "),
        )
    }
}
