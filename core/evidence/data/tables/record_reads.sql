-- Audit log queries in the period.
CREATE TABLE record_reads AS
SELECT time, lake_index, reader, statement_text FROM questions WHERE in_period;
