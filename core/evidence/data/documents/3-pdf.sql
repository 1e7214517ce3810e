-- report.pdf, byte for byte, typeset from report.html. Lengths are integer hundredths of a point.

-- The fonts' glyphs. `code` is the PDF encoding, and widths are thousandths of the font size.
CREATE TABLE signs (sign, font, code, width, PRIMARY KEY (sign, font));
WITH RECURSIVE codes (code) AS (SELECT 32 UNION ALL SELECT code + 1 FROM codes WHERE code < 255),
fonts (font, path) AS (VALUES (1, '$.Helvetica'), (2, '$."Helvetica-Bold"'), (3, NULL))
INSERT INTO signs
SELECT CASE code WHEN 133 THEN '…' WHEN 150 THEN '–' ELSE char(code) END, font,
    iif(code > 126 OR code IN (40, 41, 92), printf('\%03o', code), char(code)),
    iif(font = 3, 600, coalesce(text -> path ->> (code - 32), 1000))
FROM codes, fonts, files WHERE name = 'documents/widths.json';

-- The font and color of each HTML element.
CREATE TABLE pens (pen, font, colour);
INSERT INTO pens VALUES ('plain', 1, '0.106 0.141 0.188'), ('b', 2, '0.106 0.141 0.188'), ('code', 3, '0.106 0.141 0.188'),
    ('soft', 1, '0.357 0.404 0.463'), ('head', 2, '0.357 0.404 0.463'),
    ('good', 2, '0.11 0.478 0.271'), ('bad', 2, '0.702 0.149 0.118'), ('look', 2, '0.541 0.353 0');

-- Box styles. `keep` is the height that must remain free below a box on the same page.
CREATE TABLE frames (frame, size, pen, above, below, keep, rule, thick, ground);
INSERT INTO frames VALUES
    ('h1', 1700, 'b', 600, 900, 0, NULL, NULL, NULL),
    ('p class="lead"', 1050, 'plain', 600, 900, 0, NULL, NULL, NULL),
    ('dt', 950, 'plain', 350, 350, 0, NULL, NULL, '0.969 0.973 0.98'),
    ('h2', 1200, 'b', 2000, 300, 8000, '0.106 0.141 0.188', 120, NULL),
    ('h2 class="page"', 1200, 'b', 0, 300, 73400, '0.106 0.141 0.188', 120, NULL),
    ('p', 900, 'plain', 550, 0, 0, NULL, NULL, NULL),
    ('pre', 900, 'code', 550, 0, 0, NULL, NULL, NULL),
    ('th', 760, 'head', 600, 300, 4000, '0.875 0.894 0.918', 60, NULL),
    ('td', 900, 'plain', 350, 350, 0, '0.875 0.894 0.918', 60, NULL);

-- Column positions. A table's layout is selected by its first header.
CREATE TABLE lanes (layout, lane, x, width);
INSERT INTO lanes VALUES ('dt', 0, 1400, 8600), ('dt', 1, 10000, 38500), ('pre', 0, 1400, 48100);
WITH shares (layout, hundredths) AS (VALUES
    ('Finding', '[25,18,20,37]'), ('Response to', '[25,75]'), ('Test performed', '[56,22,22]'), ('Control', '[16,32,52]'), ('Item', '[34,33,33]'),
    ('td', '[70,30]'))
INSERT INTO lanes
SELECT layout, key, 495 * (sum(value) OVER (PARTITION BY layout ORDER BY key) - value), 495 * value - 1000 FROM shares, json_each(hundredths);

-- The layout boxes, without links. `head` is the table header to repeat if the box starts a page.
CREATE TABLE strips AS
WITH html (html) AS (
    SELECT replaced(group_concat(html, char(10)), '<small><a href="queries/[^>]*>SQL</a></small>|<a [^>]*>|</a>', '') FROM page
), found AS (
    SELECT key AS strip, value ->> 0 AS frame, value ->> 1 AS html
    FROM html, json_each(matches(html, '(?s)<(h1|h2|h2 class="page"|p|p class="lead"|pre|dt|th|td)>(.*?)</(?:h1|h2|p|pre|dd|t[hd]></tr)>'))
), headed AS (
    SELECT *, max(strip) FILTER (WHERE frame <> 'td') OVER (ORDER BY strip) AS before FROM found
)
SELECT its.strip, its.frame, its.html, iif(its.frame = 'td', head.strip, NULL) AS head,
    coalesce(substr(head.html, 1, instr(head.html, '<') - 1), its.frame) AS layout
FROM headed its LEFT JOIN found head ON head.strip = its.before AND head.frame = 'th';

-- The paragraphs stacked in each column: a cell's text and notes, or the lines of a command block.
CREATE TABLE texts AS
SELECT row_number() OVER (ORDER BY strip, cells.key, parts.key) AS n, strip, cells.key AS lane, coalesce(x, 0) AS x, coalesce(width, 49500) AS width,
    iif(parts.value ->> 0 = '', size, 760) AS size, iif(parts.value ->> 0 <> '' OR frame = 'dt' AND cells.key = 0, 'soft', pen) AS pen,
    parts.value ->> 1 AS html
FROM strips JOIN frames USING (frame)
CROSS JOIN json_each(matches(html || '</td>', '(?s)(.*?)</(?:td|th|dt)>(?:<(?:td|th|dd)>)?')) cells
CROSS JOIN json_each(matches(cells.value, '(<small>)?(.+?)(?:</small>|(?=<small>)|\n|$)')) parts
LEFT JOIN lanes ON lanes.layout = strips.layout AND lane = cells.key;

-- One row per character. `needs` is its width or, for the first character of a word, the word's width.
CREATE TABLE letters (at INTEGER PRIMARY KEY, n, font, colour, code, width, room, needs);
WITH each AS (
    SELECT row_number() OVER (ORDER BY n, pieces.key, its.key) AS at, n, pens.font, colour, code, signs.width, texts.width * 1000 / size AS room,
        sign = ' ' AS is_blank
    FROM texts CROSS JOIN json_each(matches(html, '(?:<(?:span class=")?(\w+)"?>)?([^<]+)(?:</\w+>)?|<\w+></\w+>')) pieces
    CROSS JOIN json_each(matches(
        replace(replace(replace(replace(pieces.value ->> 1, '&lt;', '<'), '&gt;', '>'), '&quot;', '"'), '&amp;', '&'), '.')) its
    CROSS JOIN pens ON pens.pen = coalesce(nullif(pieces.value ->> 0, ''), texts.pen)
    CROSS JOIN signs ON sign = its.value AND signs.font = pens.font
), words AS (
    SELECT *, sum(is_blank) OVER (PARTITION BY n ORDER BY at) - is_blank AS word, iif(is_blank, 0, width) AS seen FROM each
)
INSERT INTO letters
SELECT at, n, font, colour, code, width, room, iif(at = min(at) OVER word, sum(seen) OVER word, seen) FROM words
WINDOW word AS (PARTITION BY n, word);

-- One row per line, with its drawing operators and its vertical position in the box.
CREATE TABLE lines AS
WITH RECURSIVE placed (at, n, line, run, x, pen, code) AS (
    SELECT 0, 0, 0, 0, 0, NULL, NULL
    UNION ALL
    SELECT next.at, next.n, iif(next.n = placed.n AND x + needs <= room, line, next.at),
        iif(next.n = placed.n AND x + needs <= room AND pen = font || colour, run, next.at),
        iif(next.n = placed.n AND x + needs <= room, x, 0) + width, font || colour, next.code
    FROM placed JOIN letters next ON next.at = placed.at + 1
), runs AS (
    SELECT line, run, group_concat(code, '') AS codes FROM placed GROUP BY run ORDER BY run
), drawn AS (
    SELECT line, strip, lane, x, size, group_concat(printf('/F%d %d Tf %s rg (%s) Tj', font, size, colour, codes) || char(10), '') AS drawn
    FROM runs CROSS JOIN letters ON at = run CROSS JOIN texts USING (n) GROUP BY line
)
SELECT line, strip, x, drawn, above + sum(drawn.size * 4 / 3) OVER lane AS foot,
    above + sum(drawn.size * 4 / 3) OVER lane - drawn.size * 4 / 3 + drawn.size AS down
FROM drawn JOIN strips USING (strip) JOIN frames USING (frame) WINDOW lane AS (PARTITION BY strip, lane ORDER BY line);

CREATE TABLE heights AS
SELECT strip, head, frames.*, (SELECT max(foot) FROM lines WHERE strip = strips.strip) + below AS height FROM strips JOIN frames USING (frame);

-- The offset of each box, running through all pages of 73,400 each.
CREATE TABLE tops AS
WITH RECURSIVE placed (strip, head, turns, foot, height) AS (
    SELECT -1, NULL, FALSE, 0, 0
    UNION ALL
    SELECT next.strip, next.head, foot % 73400 = 0 OR foot % 73400 + next.height + next.keep > 73400,
        iif(foot % 73400 = 0 OR foot % 73400 + next.height + next.keep > 73400, (foot + 73399) / 73400 * 73400 + coalesce(head.height, 0), foot)
        + next.height, next.height
    FROM placed JOIN heights next ON next.strip = placed.strip + 1 LEFT JOIN heights head ON head.strip = next.head
)
SELECT strip, foot - height AS top FROM placed WHERE strip >= 0
UNION ALL SELECT head, (foot - height) / 73400 * 73400 FROM placed WHERE turns AND head IS NOT NULL;

-- The content stream of each page. Page 1 is object 10, and its stream is object 11.
CREATE TABLE pages AS
WITH marks (top, turn, down, format, x, what, height) AS (
    SELECT top, 0, top, 'ground', NULL, ground, min(height, 73400) FROM tops JOIN heights USING (strip) WHERE ground IS NOT NULL
    UNION ALL SELECT top, line, top + down, 'line', x, drawn, NULL FROM tops JOIN lines USING (strip)
    UNION ALL SELECT top, 1e9, top + height - thick, 'rule', NULL, rule, thick FROM tops JOIN heights USING (strip) WHERE rule IS NOT NULL
), drawn AS (
    SELECT down / 73400 + 1 AS page, iif(format = 'line', printf('BT %d %d Td%s%sET', 5000 + x, 79200 - down % 73400, char(10), what),
                                         printf('%s rg 5000 %d 49500 -%d re f', what, 79200 - down % 73400, height)) || char(10) AS drawn
    FROM marks ORDER BY page, top, turn
)
SELECT page, 2 * page + 8 AS n, printf('0.01 0 0 0.01 0 0 cm
%sBT 5000 2640 Td
/F1 760 Tf 0.357 0.404 0.463 rg (%s, %s \267 page %d of %d) Tj
ET
', group_concat(drawn, ''), title, period, page, max(page) OVER ()) AS drawn
FROM drawn, title, pack GROUP BY page;

-- The PDF objects.
CREATE TABLE objects AS
WITH fonts (n, name) AS (VALUES (4, 'Helvetica'), (5, 'Helvetica-Bold'), (6, 'Courier')),
dictionaries (n, entries, stream) AS (
    SELECT 1, '/Type /Catalog|/Pages 2 0 R|/Lang (en)|/ViewerPreferences <<|  /DisplayDocTitle true|>>', NULL
    UNION ALL SELECT 2, printf('/Type /Pages|/Kids [%s]|/Count %d|/MediaBox [0 0 595 842]', group_concat(n || ' 0 R', ' '), count(*)), NULL FROM pages
    UNION ALL SELECT 3, printf('/Title (%s)|/Producer (%s)', title, replaced(writ_version, '[^\w .+-]', '?')), NULL FROM title, pack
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
