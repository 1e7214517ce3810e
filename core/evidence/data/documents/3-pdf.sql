-- report.pdf has the letters of report.html in their order, and nothing else that could be seen. Where on a page each stands is not looked at.

-- What each page draws. Page 1 is object 10, and what it draws object 11.
CREATE TABLE pages AS
WITH RECURSIVE numbers (page) AS (
    SELECT 1 UNION ALL SELECT page + 1 FROM numbers, files
    WHERE name = 'report.pdf' AND instr(text, char(10) || (2 * page + 10) || ' 0 obj' || char(10))
)
SELECT page, 2 * page + 8 AS n, replaced(text, '(?s).*?\n' || (2 * page + 9) || ' 0 obj\n.*?\nstream\n(.*?)\nendstream\n.*|.+', '\1') AS drawn
FROM numbers, files WHERE name = 'report.pdf';

-- All around that, byte for byte.
CREATE TABLE objects AS
WITH fonts (n, name) AS (VALUES (4, 'Helvetica'), (5, 'Helvetica-Bold'), (6, 'Courier')),
dictionaries (n, entries, stream) AS (
    SELECT 1, '/Type /Catalog|/Pages 2 0 R|/Lang (en)|/ViewerPreferences <<|  /DisplayDocTitle true|>>', NULL
    UNION ALL SELECT 2, printf('/Type /Pages|/Kids [%s]|/Count %d|/MediaBox [0 0 595 842]', group_concat(n || ' 0 R', ' '), count(*)), NULL FROM pages
    UNION ALL SELECT 3, printf('/Title (%s)|/Producer (%s)', title, replaced(made_by, '[^\w .+-]', '?')), NULL FROM title, pack
    UNION ALL SELECT n, '/Type /Font|/Subtype /Type1|/BaseFont /' || name || '|/Encoding /WinAnsiEncoding', NULL FROM fonts
    UNION ALL SELECT n, '/Type /Page|/Parent 2 0 R|/Contents ' || (n + 1) || ' 0 R|/Resources <<|  /Font <<|'
                        || '    /F1 4 0 R|    /F2 5 0 R|    /F3 6 0 R|  >>|>>', NULL FROM pages
    UNION ALL SELECT n + 1, '/Length ' || length(drawn), drawn FROM pages
)
SELECT n, printf('%d 0 obj
<<
  %s
>>%s
endobj

', n, replace(entries, '|', char(10, 32, 32)), char(10) || 'stream' || char(10) || stream || char(10) || 'endstream') AS text
FROM dictionaries ORDER BY n;

WITH places AS (
    SELECT n, printf('%010d 00000 n', 16 + sum(length(text)) OVER (ORDER BY n) - length(text)) AS entry FROM objects
    UNION ALL VALUES (0, '0000000007 65535 f'), (7, '0000000008 00000 f'), (8, '0000000009 00000 f'), (9, '0000000000 00000 f')
)
INSERT INTO documents
SELECT 'report.pdf', '%PDF-1.7' || char(10, 37, 128, 128, 128, 128, 10, 10) || group_concat(text, '') || printf('xref
0 %d
%strailer
<<
  /Size %d
  /Root 1 0 R
  /Info 3 0 R
>>
startxref
%d
%%%%EOF', max(n) + 1, (SELECT group_concat(entry || char(13, 10), '') FROM (SELECT * FROM places ORDER BY n)),
    max(n) + 1, 16 + sum(length(text))), NULL
FROM objects;

-- The pages without what stands at their feet, their lines, the ground of the first lines, and the heads of tables.
UPDATE pages SET drawn = replaced(letters(drawn), printf(replace(
    'BT#(50|5[0-3]\d\.\d+) 26\.4 Tm\n\(%s\) Tj\nET\nBT#[\d.]+ 26\.4 Tm\n\(%d of %d\) Tj\nET\Z',
    '#', '\n/F1 7\.6 Tf\n0\.357 0\.404 0\.463 rg\n1 0 0 1 '), (SELECT replaced(title || ', ' || period, '\W', '\\\g<0>') FROM title, pack),
    page, (SELECT count(*) FROM pages)), '');
UPDATE pages SET drawn = replaced(drawn,
    '(?m)^(0\.875 0\.894 0\.918 rg\n50 [\d.]+ 495 0\.6|0\.106 0\.141 0\.188 rg\n50 [\d.]+ 495 1\.2) re\nf\n', '');
UPDATE pages SET drawn = replaced(drawn, '(?m)^0\.969 0\.973 0\.98 rg\n50 ([\d.]+) 495 ([\d.]+) re\nf\n0\.106 0\.141 0\.188 rg\n50 \1 3 \2 re\nf\n'
                                         || '(?=(.*\n){4}\(Period\) Tj)', '');
UPDATE pages SET drawn = replaced(drawn, replace(replace('(?m)^(<Question><Looked at><Result>|<Control><What it comes to here><Tests>'
    || '|<What><Why><Evidence is in>)', '<', 'BT\n/F2 7\.6 Tf\n0\.357 0\.404 0\.463 rg\n1 0 0 1 [\d.]+ [\d.]+ Tm\n\('), '>', '\) Tj\nET\n'), '');

-- All that is left are texts in a size and a colour of the report, and they say what the page says. Paper has no links to files.
WITH run (pattern) AS (
    SELECT '(?m)^BT\n/F[123] (?:7\.6|9|9\.5|10\.5|12|17) Tf\n'
        || '(?:0\.106 0\.141 0\.188|0\.357 0\.404 0\.463|0\.11 0\.478 0\.271|0\.702 0\.149 0\.118|0\.541 0\.353 0) rg\n'
        || '1 0 0 1 (?:[5-9]\d|[1-4]\d\d|5[0-4]\d)(?:\.\d+)? (?:[4-9]\d|[1-7]\d\d)(?:\.\d+)? Tm\n\((.*)\) Tj\nET\n'
), seen (text) AS (
    SELECT replaced(group_concat(html, ''), '<tr><th>.*?</tr>|<a href="queries/[^>]*>SQL</a>|<[^>]*>|\s', '') FROM page
)
INSERT INTO documents
SELECT 'report.pdf', '', replaced(drawn, pattern, '') FROM pages, run
UNION ALL
SELECT 'report.pdf', (SELECT replace(replace(replace(replace(text, '&lt;', '<'), '&gt;', '>'), '&quot;', '"'), '&amp;', '&') FROM seen),
    replaced(group_concat(replaced(drawn, pattern, '\1'), ''), '\\([()\\])| ', '\1')
FROM pages, run;
