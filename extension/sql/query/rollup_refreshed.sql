-- $3 is set for the first step of a refresh, and $4 is the share of the remaining work that the step has done.
INSERT INTO coldfront.rollup_state AS s (rollup, parts, progress, refreshed_at) VALUES ($1, $2, $4, clock_timestamp())
    ON CONFLICT (rollup) DO UPDATE
   SET parts = $2, refreshed_at = excluded.refreshed_at, error = NULL,
       progress = CASE WHEN $4 = 1 OR ($3 AND s.progress = 1) THEN $4 ELSE s.progress + (1 - s.progress) * $4 END
