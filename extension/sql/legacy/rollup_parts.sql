-- Release 0.4.0 kept the OIDs of a rollup's tables after they had been dropped. See rollups/views.sql.
SELECT coldfront._forget_dropped_parts() WHERE EXISTS (SELECT FROM coldfront.rollup_view);
