-- The planner uses these to merge the partial results of statistical aggregates.

CREATE OR REPLACE AGGREGATE coldfront._merge_moments(float8[])
    (SFUNC = pg_catalog.float8_combine, STYPE = float8[], INITCOND = '{0,0,0}', PARALLEL = SAFE);

CREATE OR REPLACE AGGREGATE coldfront._merge_comoments(float8[])
    (SFUNC = pg_catalog.float8_regr_combine, STYPE = float8[], INITCOND = '{0,0,0,0,0,0}', PARALLEL = SAFE);
