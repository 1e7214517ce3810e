-- Each part of report.xlsx, byte for byte. The script has put the first rows of each table into `cells`; this file adds the other cells.
CREATE TABLE sheets (name, has_head);
INSERT INTO sheets VALUES ('report', FALSE), ('tests', TRUE), ('findings', TRUE), ('not covered', TRUE);
INSERT INTO sheets SELECT key, TRUE FROM files, json_each(text, '$.tables') WHERE name = 'manifest.json';

CREATE TABLE heads (sheet, name, width);
INSERT INTO heads VALUES
    ('report', NULL, 14), ('report', NULL, 120),
    ('tests', 'Test ID', 24), ('tests', 'Test', 60), ('tests', 'Test performed', 60), ('tests', 'Population', 24), ('tests', 'Rows tested', 14),
    ('tests', 'Items found', 14), ('tests', 'Result', 24),
    ('findings', 'Finding', 60), ('findings', 'Type', 14), ('findings', 'User', 24), ('findings', 'Time (UTC)', 24), ('findings', 'Object', 60),
    ('findings', 'Test ID', 24), ('findings', 'Item', 24), ('findings', 'Response', 60),
    ('not covered', 'Item', 60), ('not covered', 'Reason', 60), ('not covered', 'Source of evidence', 60);
INSERT INTO heads
SELECT its.key, heads.value ->> 0, 24 FROM files, json_each(text, '$.tables') its, json_each(its.value) heads WHERE name = 'manifest.json';

CREATE TABLE columns AS SELECT *, row_number() OVER (PARTITION BY sheet ORDER BY rowid) AS place FROM heads;

WITH found AS MATERIALIZED (
    SELECT row_number() OVER (ORDER BY tests.n, details.n) + 1 AS row, finding, user, time, object, id, item, response,
        CASE kind WHEN 'exception' THEN 'Exception' WHEN 'review' THEN 'Review item' ELSE 'Gap' END AS type
    FROM tests CROSS JOIN details USING (id) WHERE details.n <= 5000
), not_shown AS (
    SELECT row_number() OVER () + 1 AS row, json_array(title, reason, other_system) AS json
    FROM (SELECT title, reason, other_system FROM tests_not_run UNION ALL SELECT * FROM other_controls)
), left_out (sheet, row, more, file) AS (
    SELECT 'findings', (SELECT count(*) + 2 FROM found), sum(max(items - 5000, 0)), 'results.json' FROM tests
    UNION ALL SELECT name, 5002, count - 5000, 'populations/' || name || '.jsonl.gz' FROM sheets JOIN counts ON what = 'rows of ' || name
)
INSERT INTO cells
SELECT sheet, 1, place, 'head', name FROM columns WHERE name IS NOT NULL
UNION ALL SELECT 'report', 1, 1, 'title', title FROM title
UNION ALL SELECT 'report', 2, 1, NULL, NULL
UNION ALL SELECT 'report', rowid + 2, 1, 'VARCHAR', word FROM first_lines
UNION ALL SELECT 'report', rowid + 2, 2, 'VARCHAR', text FROM first_lines
UNION ALL SELECT 'tests', tests.rowid + 1, key + 1, iif(type = 'text', 'VARCHAR', 'BIGINT'), value
FROM tests, json_each(json_array(tests.id, title, procedure, unit, cases, items, result))
UNION ALL SELECT 'findings', row, 1, 'VARCHAR', finding FROM found
UNION ALL SELECT 'findings', row, 2, 'VARCHAR', type FROM found
UNION ALL SELECT 'findings', row, 3, 'VARCHAR', user FROM found
UNION ALL SELECT 'findings', row, 4, 'TIMESTAMP', time FROM found
UNION ALL SELECT 'findings', row, 5, 'VARCHAR', object FROM found
UNION ALL SELECT 'findings', row, 6, 'VARCHAR', id FROM found
UNION ALL SELECT 'findings', row, 7, 'VARCHAR', item FROM found
UNION ALL SELECT 'findings', row, 8, 'VARCHAR', response FROM found
UNION ALL SELECT 'not covered', row, key + 1, 'VARCHAR', value FROM not_shown, json_each(not_shown.json)
UNION ALL SELECT sheet, row, 1, 'VARCHAR', more || ' more rows are in ' || file FROM left_out WHERE more > 0;

CREATE TABLE sheet_rows AS
SELECT sheet, printf('<row r="%d">%s</row>', row, group_concat(xml, '')) AS xml
FROM (
    SELECT sheet, row, CASE WHEN value IS NOT NULL THEN printf('<c r="%s%d" s=%s</c>', char(64 + place), row, CASE kind
        WHEN 'BIGINT' THEN '"0"><v>' || value || '</v>'
        WHEN 'BOOLEAN' THEN '"0" t="b"><v>' || (value <> 0) || '</v>'
        -- Days since 1900, with nine decimal places.
        WHEN 'TIMESTAMP' THEN printf('"2"><v>%d.%09d</v>', us(value) / 86400000000 + 25569, (us(value) % 86400000000 * 5) / 432)
        ELSE printf('"%d" t="inlineStr"><is><t xml:space="preserve">%s</t></is>', CASE kind WHEN 'head' THEN 3 WHEN 'title' THEN 4 ELSE 1 END,
                    replace(shown(CAST(value AS BLOB), 1000), '_x', '_x005F_x')) END) END AS xml
    FROM cells ORDER BY sheet, row, place
)
GROUP BY sheet, row ORDER BY sheet, row;

INSERT INTO documents
SELECT 'report.xlsx/xl/worksheets/sheet' || rowid || '.xml', '<?xml version="1.0" encoding="UTF-8" standalone="yes"?>
<worksheet xmlns="http://schemas.openxmlformats.org/spreadsheetml/2006/main"><sheetViews><sheetView workbookViewId="0">'
    || iif(has_head, '<pane ySplit="1" topLeftCell="A2" activePane="bottomLeft" state="frozen"/>', '') || '</sheetView></sheetViews><cols>'
    || (SELECT group_concat(printf('<col min="%d" max="%d" width="%d" customWidth="1"/>', place, place, width), '')
        FROM columns WHERE sheet = sheets.name)
    || '</cols><sheetData>' || (SELECT group_concat(xml, '') FROM sheet_rows WHERE sheet = sheets.name) || '</sheetData>'
    || iif(has_head, printf('<autoFilter ref="A1:%s%d"/>', (SELECT char(64 + max(place)) FROM columns WHERE sheet = sheets.name),
                            (SELECT count(*) FROM sheet_rows WHERE sheet = sheets.name)), '')
    || '</worksheet>', NULL
FROM sheets;

INSERT INTO documents
SELECT 'report.xlsx/docProps/core.xml', printf('<?xml version="1.0" encoding="UTF-8" standalone="yes"?>
<cp:coreProperties xmlns:cp="http://schemas.openxmlformats.org/package/2006/metadata/core-properties" xmlns:dc="http://purl.org/dc/elements/1.1/" '
    || 'xmlns:dcterms="http://purl.org/dc/terms/" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"><dc:title>%s</dc:title>'
    || '<dcterms:created xsi:type="dcterms:W3CDTF">%sZ</dcterms:created></cp:coreProperties>', title, substr(exported_at, 1, 19)), NULL
FROM title, pack;

-- A digest of the list of parts and of the constant parts, such as sheet names and styles.
INSERT INTO documents
SELECT 'report.xlsx', '5bc530ef8e5dff5af327c7f4deceb881eff95cdffa2a5bfa6b36dd7854bfb4e6',
    digest(group_concat(name || ' ' || iif(name IN (SELECT file FROM documents), '', digest(text)), char(10)))
FROM files WHERE name GLOB 'report.xlsx/*';
