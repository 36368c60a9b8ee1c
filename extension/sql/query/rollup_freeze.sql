UPDATE coldfront.rollup_view SET frozen_below = greatest(frozen_below, $2) WHERE rollup = $1
