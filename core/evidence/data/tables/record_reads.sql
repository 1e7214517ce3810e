-- Audit log queries in the period. `detection_days` counts those of detection rules.
CREATE TABLE record_reads AS
SELECT time, lake_index, reader, statement_text FROM questions WHERE in_period AND reader <> 'service:writ-detections';
