SELECT jsonb_agg(jsonb_build_object('rollup', rollup::text, 'progress', progress, 'has_failed', trouble IS NOT NULL,
                                    'stale_since', coalesce(extract(epoch FROM stale_since), 0),
                                    'refreshed_at', coalesce(extract(epoch FROM refreshed_at), 0)))
  FROM coldfront.stat_rollups
