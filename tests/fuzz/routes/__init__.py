"""Random statements that reach cold rows through rules, views, triggers, policies, cursors and system columns. See ../README.md."""
