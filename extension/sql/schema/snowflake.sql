-- The state of snowflake.nextval().

-- The last time and counter that were issued. A dump omits them, because the clock restores the order.
CREATE SEQUENCE IF NOT EXISTS coldfront.snowflake_position;
