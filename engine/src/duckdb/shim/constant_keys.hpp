// Lets an aggregate find one group for a whole chunk. Files are usually in the order of time, so most chunks have one value for
// a key such as the day, but DuckDB notices that only in a constant vector.
#pragma once

#include "bridge.hpp"
#include "duckdb/planner/expression/bound_function_expression.hpp"
#include "duckdb/planner/operator/logical_aggregate.hpp"

namespace coldfront {

extern "C" bool cf_common_bucket(const int64_t *times, size_t count, Text unit, Text zone, int64_t *start);

inline bool IsFlatWithoutNulls(Vector &vector) {
	return vector.GetVectorType() == VectorType::FLAT_VECTOR && FlatVector::Validity(vector).AllValid();
}

template <class T>
void CollapseEqual(DataChunk &input, ExpressionState &, Vector &output) {
	output.Reference(input.data[0]);
	if (input.size() > 0 && IsFlatWithoutNulls(output)) {
		auto values = FlatVector::GetData<T>(output);
		if (memcmp(values, values + 1, (input.size() - 1) * sizeof(T)) == 0) {
			output.Reference(input.data[0].GetValue(0));
		}
	}
}

inline void CollapseKeys(LogicalOperator &op) {
	for (auto &child : op.children) {
		CollapseKeys(*child);
	}
	if (op.type != LogicalOperatorType::LOGICAL_AGGREGATE_AND_GROUP_BY || op.Cast<LogicalAggregate>().groups.size() != 1) {
		return;
	}
	auto &key = op.Cast<LogicalAggregate>().groups[0];
	auto type = key->return_type;
	bool is_date = type == LogicalType::DATE;
	if (is_date || type == LogicalType::TIMESTAMP || type == LogicalType::TIMESTAMP_TZ) {
		ScalarFunction function("coldfront_collapse", {type}, type, is_date ? CollapseEqual<int32_t> : CollapseEqual<int64_t>);
		vector<unique_ptr<Expression>> arguments;
		arguments.push_back(std::move(key));
		key = make_uniq<BoundFunctionExpression>(type, function, std::move(arguments), nullptr);
	}
}

// Makes coldfront_date_trunc compute one value for a chunk whose times share it. The C API could not return that as a constant.
extern "C" void cf_truncate_at_once(duckdb_scalar_function handle) noexcept {
	auto &function = *reinterpret_cast<ScalarFunction *>(handle);
	function.SetFunctionCallback([by_rows = function.GetFunctionCallback()](DataChunk &input, ExpressionState &state, Vector &output) {
		auto is_text = [](Vector &it) { return it.GetVectorType() == VectorType::CONSTANT_VECTOR && !ConstantVector::IsNull(it); };
		auto text = [](Vector &it) {
			auto &value = *ConstantVector::GetData<string_t>(it);
			return Text {value.GetData(), value.GetSize()};
		};
		auto &times = input.data[0], &unit = input.data[1], &zone = input.data[2];
		int64_t start;
		if (IsFlatWithoutNulls(times) && is_text(unit) && is_text(zone) &&
		    cf_common_bucket(FlatVector::GetData<int64_t>(times), input.size(), text(unit), text(zone), &start)) {
			return output.Reference(Value::TIMESTAMPTZ(timestamp_tz_t(start)));
		}
		by_rows(input, state, output);
	});
}

} // namespace coldfront
