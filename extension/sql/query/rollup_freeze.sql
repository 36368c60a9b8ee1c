UPDATE coldfront.rollup_view SET frozen_until = $2, frozen_ranges = $3 WHERE rollup = $1
