-- A pack has no file that nobody has looked at. That none is missing has shown by now, and the SQL's digest is over all in its directories.
INSERT INTO documents
SELECT file, 'no such file', 'a file that does not belong to the pack'
FROM (SELECT value ->> 'name' AS file FROM files, json_each(text, '$.files') WHERE name = 'manifest.json')
WHERE file NOT IN (SELECT file FROM documents WHERE file NOT GLOB 'report.xlsx/*') AND file <> 'records.jsonl.gz'
  AND file NOT IN (SELECT 'populations/' || name || '.jsonl.gz' FROM sheets WHERE rowid > 4)
  AND file NOT GLOB 'documents/*' AND file NOT GLOB 'queries/*' AND file NOT GLOB 'tables/*';

-- What the script prints where it has found nothing wrong.
CREATE VIEW summary AS
SELECT printf('Every table has its rows, %d tests give the results that the pack says, and each of its documents says what follows from them.',
              count(*)) FROM tests
UNION ALL SELECT 'The tests found: ' || coalesce(group_concat(id || ' ' || items, ', '), 'nothing') FROM tests WHERE items > 0
UNION ALL SELECT 'NOT proven, but the word of whoever exported it, is what these say, and that they are of this kind: ' || words FROM not_proven
UNION ALL SELECT 'NOT proven, but the word of whoever exported it, is that it was the lake that erased texts and values (see its table `erasures`), '
    || 'of records: ' || bare FROM sizes, pack WHERE with_text AND bare > 0
UNION ALL SELECT 'The report names another script than this one, whose SHA-256 is ' || own() || '. Trust no script for being named there.'
FROM files WHERE name = 'report.html' AND NOT instr(text, 'its SHA-256 is <code>' || own());
