-- Reconciles each database's session counter with the connections that edges opened, by day. Each reading gives two bounds on the number of direct
-- connections. That number never decreases, so the bounds also apply to neighboring readings. Times are in microseconds: 300000000 is five minutes,
-- and 86400000000 is a day.

-- The readings, numbered by server and time (n). A process is one run of an edge.
CREATE TABLE readings (n INTEGER PRIMARY KEY, server, database, at, edge, process_since, counted, counted_since, opened, opened_max, is_last);

INSERT INTO readings
SELECT row_number() OVER (ORDER BY server, time, lake_index), server, database, us(time), substr(source, 1, instr(source || '#', '#') - 1),
    us(process_since), counted, counted_since, opened, opened_max, is_last
FROM server_counts;

CREATE INDEX readings_by_process ON readings (server, edge, process_since, at);

CREATE TABLE servers AS
SELECT server, min(database) AS database, min(at) AS first_at, max(at) AS last_at FROM readings GROUP BY server;

-- The last reading of each process. A process that is then silent for five minutes without a final reading is presumed dead.
CREATE TABLE processes AS
SELECT readings.*, NOT is_last AND at + 300000000 < last_at AS is_gone
FROM readings JOIN servers USING (server)
WHERE n IN (SELECT max(n) FROM readings GROUP BY server, edge, process_since);

CREATE INDEX processes_by_server ON processes (server, at);

-- Bounds on the connections that all processes had opened at each reading.
CREATE TABLE totals AS
SELECT r.n, r.server, r.at, r.counted, r.counted_since,
    -- Lower bound: each other process's previous reading.
    r.opened + coalesce(sum(CASE WHEN p.at < r.at THEN p.opened ELSE (
        SELECT opened FROM readings WHERE server = p.server AND edge = p.edge AND process_since = p.process_since AND at < r.at
        ORDER BY at DESC, n DESC LIMIT 1
    ) END), 0) AS opened,
    -- Upper bound: its next reading. A running process without one is unbounded; 1 << 60 exceeds any real count.
    iif(max(p.at < r.at AND NOT p.is_last AND NOT p.is_gone), 1 << 60, r.opened_max + coalesce(sum(CASE WHEN p.at < r.at THEN p.opened_max ELSE (
        SELECT opened_max FROM readings WHERE server = p.server AND edge = p.edge AND process_since = p.process_since AND at >= r.at
        ORDER BY at, n LIMIT 1
    ) END), 0)) AS opened_max
FROM readings r
LEFT JOIN processes p ON p.server = r.server AND p.process_since <= r.at AND (p.edge, p.process_since) <> (r.edge, r.process_since)
WHERE r.counted IS NOT NULL
GROUP BY r.n;

-- Readings are comparable within a piece, which ends when the counter is reset or a process dies. `least` and `most` bound the direct connections.
CREATE TABLE bounds AS
WITH compared AS (
    SELECT *, lag(at) OVER w AS at_before, lag(counted) OVER w <= counted AND lag(counted_since) OVER w IS counted_since AS goes_on
    FROM totals WINDOW w AS (PARTITION BY server ORDER BY n)
), pieces AS (
    SELECT *, sum(goes_on IS NOT TRUE OR EXISTS (SELECT * FROM processes WHERE server = c.server AND is_gone AND at >= c.at_before AND at < c.at))
        OVER (ORDER BY n) AS piece
    FROM compared c
)
SELECT n, server, at, piece, counted, opened,
    max(counted - opened_max) OVER (PARTITION BY piece ORDER BY n) AS least,
    min(counted - opened) OVER (PARTITION BY piece ORDER BY n DESC) AS most
FROM pieces;

CREATE INDEX bounds_by_time ON bounds (server, at, n);

-- One row per day, starting at a server's first reading.
CREATE TABLE server_sessions AS
WITH RECURSIVE midnights (server, database, midnight) AS (
    SELECT server, database, max(first_at, us(period_start)) / 86400000000 * 86400000000 FROM servers, settings
    UNION ALL
    SELECT server, database, midnight + 86400000000 FROM midnights, settings WHERE midnight < us(period_end)
), days AS MATERIALIZED (
    SELECT server, database, max(midnight, us(period_start)) AS begins, min(midnight + 86400000000, us(period_end)) AS ends,
        (SELECT min(at) FROM bounds WHERE server = m.server) AS first_at,
        (SELECT rowid FROM bounds WHERE server = m.server ORDER BY at DESC, n DESC LIMIT 1) AS last_row
    FROM midnights m, settings
    WHERE begins < ends
), compared AS (
    -- A day is enclosed by readings a and b: the first after each of its ends, or else the last reading.
    SELECT d.server, database, begins, b.counted - a.counted AS counted, b.opened - a.opened AS opened,
        max(b.least - a.most, 0) AS around_least, b.most - a.least AS around_most,
        CASE
            WHEN a.at IS NULL OR (a.at = first_at AND a.at > begins + 300000000) OR a.at >= ends OR b.at < ends - 300000000 THEN 'not read'
            WHEN a.piece <> b.piece THEN 'reset'
            -- Contradictory bounds indicate a pooler between the edges and the server.
            WHEN a.least > a.most OR b.least > b.most THEN 'pooled'
            ELSE 'told'
        END AS state
    FROM days d
    LEFT JOIN bounds a ON a.rowid = coalesce((SELECT rowid FROM bounds WHERE server = d.server AND at >= begins ORDER BY at, n LIMIT 1), last_row)
    LEFT JOIN bounds b ON b.rowid = coalesce((SELECT rowid FROM bounds WHERE server = d.server AND at >= ends ORDER BY at, n LIMIT 1), last_row)
)
SELECT database, date(begins / 1000000, 'unixepoch') AS day,
    CASE WHEN state IN ('told', 'pooled') THEN counted END AS counted_by_server,
    CASE state WHEN 'told' THEN counted - around_least WHEN 'pooled' THEN opened END AS opened_by_edges,
    CASE state WHEN 'told' THEN min(max(around_most - around_least, 0), counted - around_least) ELSE 0 END AS uncertain,
    CASE WHEN state = 'reset' THEN TRUE WHEN state = 'told' OR (state = 'pooled' AND counted < opened) THEN FALSE END AS counter_reset
FROM compared ORDER BY day, database, server;
