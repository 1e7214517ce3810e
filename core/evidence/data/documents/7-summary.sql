-- Rejects any file that no check covers. Missing files have already been reported, and the SQL digest covers the SQL directories.
INSERT INTO documents
SELECT file, 'no such file', 'a file that does not belong to the pack'
FROM (SELECT value ->> 'name' AS file FROM files, json_each(text, '$.files') WHERE name = 'manifest.json')
WHERE file NOT IN (SELECT file FROM documents WHERE file NOT GLOB 'report.xlsx/*') AND file <> 'records.jsonl.gz'
  AND file NOT IN (SELECT 'populations/' || name || '.jsonl.gz' FROM sheets WHERE rowid > 4)
  AND file NOT GLOB 'documents/*' AND file NOT GLOB 'queries/*' AND file NOT GLOB 'tables/*';

-- The script's output on success.
CREATE VIEW summary AS
SELECT printf('The populations, the results of %d tests and all documents match the records.', count(*)) FROM tests
UNION ALL SELECT 'Items found: ' || coalesce(group_concat(id || ' ' || items, ', '), 'none') FROM tests WHERE items > 0
UNION ALL SELECT 'NOT verified: the type and content of these redacted records rely on the preparer: ' || words FROM not_proven
UNION ALL SELECT 'NOT verified: ' || bare || ' records lack their SQL text and values. Compare this number with the lake''s table `erasures`.'
FROM sizes, pack WHERE with_text AND bare > 0
UNION ALL SELECT 'The report names another script than this one, whose SHA-256 is ' || own() || '. Do not trust a script because a report names it.'
FROM files WHERE name = 'report.html' AND NOT instr(text, 'its SHA-256 is <code>' || own());
