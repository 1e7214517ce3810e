-- Joins each statement to the next outcome with its id, unless the id has been reused.
ALTER TABLE statements ADD COLUMN rows;
ALTER TABLE statements ADD COLUMN sqlstate;
ALTER TABLE statements ADD COLUMN ended_at;

CREATE INDEX statements_by_id ON statements (statement_id);
CREATE INDEX outcomes_by_id ON outcomes (statement_id);

UPDATE statements AS s SET (rows, sqlstate, ended_at) = (
    SELECT o.rows, o.sqlstate, o.time
    FROM outcomes o
    WHERE o.statement_id = s.statement_id AND o.lake_index > s.lake_index
      AND NOT EXISTS (SELECT * FROM statements other
                      WHERE other.statement_id = s.statement_id AND other.lake_index > s.lake_index AND other.lake_index < o.lake_index)
    ORDER BY o.lake_index LIMIT 1
);

-- Whether the statement's environment was protected at that time. It is protected unless an event says otherwise.
ALTER TABLE statements ADD COLUMN protected;

CREATE TABLE environment_settings AS
SELECT n, time, said(payload, 'environment', 'name') AS name, said(payload, 'environment', 'protected') AS protected
FROM events WHERE kind = 'environment_set';

UPDATE statements AS s SET protected = coalesce((
    SELECT iif(e.protected IN (TRUE, FALSE), e.protected, TRUE)
    FROM environment_settings e WHERE e.name = s.environment AND e.time <= s.time ORDER BY e.n DESC LIMIT 1
), TRUE);

-- Readers and the daily tests access statements by time.
CREATE INDEX statements_by_time ON statements (time);
CREATE INDEX access_by_time ON access (time, lake_index);
