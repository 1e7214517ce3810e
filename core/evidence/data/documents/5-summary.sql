-- The script compares these files only with the manifest's digests.
CREATE TABLE not_derived (file);
INSERT INTO not_derived VALUES ('report.pdf'), ('report.xlsx');

CREATE VIEW manifest_files AS SELECT value ->> 'name' AS file FROM files, json_each(text, '$.files') WHERE name = 'manifest.json';

SELECT wrong(file, 'file is missing') FROM not_derived WHERE file NOT IN manifest_files;

-- Rejects any other file that no check covers. Missing files have already been reported, and the SQL digest covers the SQL directories.
INSERT INTO documents
SELECT file, 'no such file', 'a file that does not belong to the pack'
FROM manifest_files
WHERE file NOT IN (SELECT file FROM documents) AND file NOT IN not_derived AND file <> 'records.jsonl.gz'
  AND file NOT IN (SELECT 'populations/' || key || '.jsonl.gz' FROM files, json_each(text, '$.tables') WHERE name = 'manifest.json')
  AND file NOT GLOB 'documents/*' AND file NOT GLOB 'queries/*' AND file NOT GLOB 'tables/*';

-- The script's output on success.
CREATE VIEW summary AS
SELECT printf('The populations, the results of %d tests, report.html and the machine-readable documents match the records.', count(*)) FROM tests
UNION ALL SELECT 'NOT verified: report.pdf and report.xlsx were compared only with the manifest, which is not signed. '
    || 'Only `writ evidence verify` derives them from the records. Without it, rely on report.html.'
UNION ALL SELECT 'Items found: ' || coalesce(group_concat(id || ' ' || items, ', '), 'none') FROM tests WHERE items > 0
UNION ALL SELECT 'NOT verified: the type and content of these redacted records rely on the preparer: ' || words FROM not_proven
UNION ALL SELECT 'NOT verified: ' || bare || ' records lack their SQL text and values. Compare this number with the lake''s table `erasures`.'
FROM sizes, pack WHERE with_text AND bare > 0
UNION ALL SELECT 'The report names another script than this one, whose SHA-256 is ' || own() || '. Do not trust a script because a report names it.'
FROM files WHERE name = 'report.html' AND NOT instr(text, 'its SHA-256 is <code>' || own());
