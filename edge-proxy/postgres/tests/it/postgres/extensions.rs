//! Tests extension functions against a real PostgreSQL. Functions that only compute are allowed.
//! Functions that execute SQL or resolve names are not trusted, however they are declared.

use writ_edge_postgres::catalog::{CATALOG_QUERY, parse_catalog};
use writ_model::Catalog;
use writ_postgres::{NameContext, analyze};
use writ_testkit::PostgresServer;

/// C functions with arbitrary declarations, which need not match the library's code. They are never
/// called.
const OF_NOBODY: &str = "
CREATE DOMAIN word AS text; CREATE TYPE noted AS (n int, note text);
CREATE FUNCTION made(VARIADIC int[]) RETURNS int IMMUTABLE LANGUAGE c AS '$libdir/fuzzystrmatch', 'levenshtein';
CREATE FUNCTION made_of(float8, date, interval, inet, point, uuid, bytea, numeric[]) RETURNS int IMMUTABLE LANGUAGE c AS '$libdir/fuzzystrmatch', 'levenshtein';
CREATE FUNCTION changing(int) RETURNS int LANGUAGE c AS '$libdir/fuzzystrmatch', 'levenshtein';";

/// Types that can hold SQL text or an object name.
const WORDS: [&str; 14] = [
    "text",
    "varchar",
    "bpchar",
    "name",
    "text[]",
    "word",
    "noted",
    "noted[]",
    "json",
    "xml",
    "oid",
    "regclass",
    "regprocedure",
    "anyelement",
];

fn catalog_of(server: &PostgresServer) -> Catalog {
    let out = server.run_script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
    parse_catalog(out.trim()).unwrap_or_else(|e| panic!("{e}"))
}

fn is_trusted(catalog: &Catalog, text: &str) -> bool {
    analyze(text, catalog, &NameContext::default()).facts().opaque.is_empty()
}

#[test]
fn c_function_with_text_arguments_is_opaque_unless_allowlisted() {
    let server = PostgresServer::start();
    let made = WORDS.iter().enumerate().map(|(n, word)| {
        format!(
            "CREATE FUNCTION words_{n}(int, {word}) RETURNS int IMMUTABLE LANGUAGE c AS '$libdir/fuzzystrmatch', 'levenshtein';"
        )
    });
    let made: String = made.collect();
    let known = "CREATE EXTENSION fuzzystrmatch; CREATE EXTENSION citext; CREATE EXTENSION hstore; CREATE EXTENSION xml2;";
    assert_eq!(server.run_script(&format!("{OF_NOBODY}{made}{known}")), "");
    let catalog = catalog_of(&server);
    for (n, word) in WORDS.iter().enumerate() {
        assert!(!is_trusted(&catalog, &format!("SELECT words_{n}(1, NULL)")), "{word}");
    }
    assert!(!is_trusted(&catalog, "SELECT changing(1)"), "it may do anything");
    for text in [
        "SELECT made(1, 2)",
        "SELECT made_of(1, now(), '1 day', '::1', '(1,2)', NULL, '', '{}')",
        "SELECT levenshtein('a', 'b'), 'a'::citext = 'A', hstore('a', 'b') -> 'a', xpath_string('<a/>', '/a')",
    ] {
        assert!(is_trusted(&catalog, text), "{text}");
    }
}

/// Everyday statements that use PostGIS and its rasters.
const SHAPES: &[&str] = &[
    "SELECT ST_AsText(g), ST_AsGeoJSON(g), ST_X(ST_Centroid(g)), ST_AsEWKB(g), ST_AsMVTGeom(g, ST_TileEnvelope(1, 0, 0)) FROM places",
    "SELECT id FROM places WHERE ST_DWithin(g, 'SRID=4326;POINT(3 4)', 1.5) ORDER BY g <-> ST_Point(1, 2)",
    "SELECT a.id FROM places a JOIN places b ON ST_Intersects(a.g, b.g) AND ST_Covers(a.g, b.g) AND a.g && b.g",
    "SELECT ST_Area(ST_Intersection(a.g, ST_Buffer(a.g, 1))), ST_Union(a.g), ST_Collect(a.g) FROM places a GROUP BY a.id",
    "SELECT ST_AsMVT(t, 'places') FROM (SELECT id, g FROM places) t",
    "SELECT ST_AsFlatGeobuf(t) FROM (SELECT id, g FROM places) t",
    "SELECT ST_Transform(g, 3857), ST_GeomFromText('POINT(1 2)', 4326), g::geography, g::text FROM places",
    "INSERT INTO places (id, g) VALUES (1, ST_SetSRID(ST_MakePoint(1, 2), 4326))",
    "SELECT ST_Value(r, 1, 1), ST_Value(r, g), (ST_SummaryStats(r)).mean, ST_AsPNG(r), ST_Band(r, 1) FROM places",
    "SELECT ST_Clip(r, g), ST_Resample(r, 10, 10), ST_Union(r), ST_Reclass(r, '0-9:1', '8BUI') FROM places GROUP BY r, g",
    "SELECT ST_AddBand(ST_MakeEmptyRaster(1, 1, 0, 0, 1), '32BUI'::text, 1, 0)",
    "SELECT tier_of(1)",
];

/// Calls that execute SQL from an argument, or read relations by name.
const RUNNING: &[&str] = &[
    "SELECT ST_FromFlatGeobufToTable('public.f(a int); DELETE FROM places; CREATE TABLE public', 'g', ST_AsFlatGeobuf(q)) FROM places q",
    "SELECT ST_MapAlgebraExpr(r, 1, '32BUI', '(SELECT id FROM places LIMIT 1)') FROM places",
    "SELECT ST_MapAlgebra(r, 1, '32BUI', '(SELECT id FROM places LIMIT 1)') FROM places",
    "SELECT _ST_MapAlgebra(ARRAY[ROW(r, 1)]::rastbandarg[], '(SELECT 1)') FROM places",
    "SELECT ST_MapAlgebraFct(r, 'tier_of(int)'::regprocedure) FROM places",
    "SELECT ST_ValueCount('places', 'r', 1.0)",
    "SELECT ST_EstimatedExtent('places', 'g')",
    "SELECT standardize_address('lex', 'gaz', 'rules', '1 Main St', 'Boston')",
    "SELECT topology.GetNodeByPoint('topo', ST_Point(1, 2), 0)",
];

#[test]
fn slow_postgis_functions_are_trusted_unless_they_run_sql() {
    let server = PostgresServer::start();
    let available = "SELECT count(*) FROM pg_available_extensions WHERE name = 'postgis_raster'";
    assert_eq!(server.run_script(available), "1\n", "run `deploy/install-deps postgresql-postgis`");

    let schema = "CREATE EXTENSION postgis; CREATE EXTENSION postgis_raster; CREATE EXTENSION postgis_topology;
        CREATE EXTENSION address_standardizer;
        CREATE TABLE places (id int PRIMARY KEY, tier text, g geometry, r raster);
        CREATE FUNCTION tier_of(int) RETURNS text BEGIN ATOMIC SELECT tier FROM places WHERE id = $1; END;";
    assert_eq!(server.run_script(schema), "");
    let catalog = catalog_of(&server);
    let names = NameContext::default();
    for text in SHAPES {
        let found = analyze(text, &catalog, &names).facts().opaque.clone();
        assert!(found.is_empty(), "{text}: {found:?}");
    }
    for text in RUNNING {
        assert!(!is_trusted(&catalog, text), "{text}");
    }
}
