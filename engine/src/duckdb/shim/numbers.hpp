// What the functions on packed numbers need beyond the C API: an aggregate, and two properties of scalar functions. The
// aggregates of the C API read beyond their vector of states if that is constant, as it is for some windows.
#pragma once

#include "bridge.hpp"
#include "duckdb/function/aggregate_function.hpp"
#include "duckdb/function/scalar_function.hpp"

namespace coldfront {

// This is Total in ../udf/total.rs.
struct TotalState {
	uint64_t unscaled[4];
	int32_t scale;
	bool has_rows;
	bool is_too_long;
};

constexpr size_t PACKED_MAX_BYTES = 33;

extern "C" {
void cf_total_add(TotalState *, const char *packed, size_t size);
void cf_total_merge(TotalState *, const TotalState *other);
size_t cf_total_pack(const TotalState *, char (*packed)[PACKED_MAX_BYTES]);
}

struct Total {
	static void Initialize(TotalState &state) {
		state = {};
	}

	static bool IgnoreNull() {
		return true;
	}

	template <class INPUT, class STATE, class OP>
	static void Operation(STATE &state, const INPUT &value, AggregateUnaryInput &) {
		cf_total_add(&state, value.GetData(), value.GetSize());
	}

	template <class INPUT, class STATE, class OP>
	static void ConstantOperation(STATE &state, const INPUT &value, AggregateUnaryInput &call, idx_t count) {
		for (idx_t row = 0; row < count; row++) {
			Operation<INPUT, STATE, OP>(state, value, call);
		}
	}

	template <class STATE, class OP>
	static void Combine(const STATE &source, STATE &target, AggregateInputData &) {
		cf_total_merge(&target, &source);
	}

	template <class RESULT, class STATE>
	static void Finalize(STATE &state, RESULT &result, AggregateFinalizeData &output) {
		if (!state.has_rows) {
			return output.ReturnNull();
		}
		char packed[PACKED_MAX_BYTES] = {};
		auto size = cf_total_pack(&state, &packed);
		result = output.ReturnString(string_t(packed, static_cast<uint32_t>(size)));
	}

	static AggregateFunction Named(const char *name) {
		auto function =
		    AggregateFunction::UnaryAggregate<TotalState, string_t, string_t, Total>(LogicalType::BLOB, LogicalType::BLOB);
		function.name = name;
		return function;
	}
};

extern "C" void cf_set_fallible(duckdb_scalar_function function) noexcept {
	reinterpret_cast<ScalarFunction *>(function)->SetFallible();
}

extern "C" void cf_return_last_type(duckdb_scalar_function handle) noexcept {
	auto &function = *reinterpret_cast<ScalarFunction *>(handle);
	// All functions of the C API have the same callback.
	static const auto bind = function.GetBindCallback();
	function.SetBindCallback([](ClientContext &context, ScalarFunction &bound, vector<unique_ptr<Expression>> &arguments) {
		bound.SetReturnType(arguments.back()->return_type);
		return bind(context, bound, arguments);
	});
}

} // namespace coldfront
