// The aggregates coldfront_min(text, collation) and coldfront_max(text, collation), which let Rust compare the strings.
// Unlike an aggregate of the C API, they keep their values in memory that counts toward DuckDB's limit.
#pragma once

#include "bridge.hpp"
#include "duckdb/function/aggregate_function.hpp"

namespace coldfront {

struct ExtremeState {
	// This is null until the group has a value.
	const RustCollator *collator;
	char *data;
	size_t size;
	size_t capacity;
};

// A value replaces the current one if their comparison returns ORDER.
template <int32_t ORDER>
struct Extreme {
	static void Offer(ExtremeState &state, const RustCollator *collator, Text value, ArenaAllocator &arena) {
		if (state.collator && cf_collator_compare(collator, value, {state.data, state.size}) != ORDER) {
			return;
		}
		if (value.size >= state.capacity) {
			auto capacity = AlignValue<size_t>(MaxValue<size_t>(value.size + 1, 2 * state.capacity));
			state.data = char_ptr_cast(arena.Allocate(capacity));
			state.capacity = capacity;
		}
		memcpy(state.data, value.data, value.size);
		state.size = value.size;
		state.collator = collator;
	}

	static void Initialize(ExtremeState &state) {
		state = {};
	}

	static bool IgnoreNull() {
		return true;
	}

	template <class A, class B, class STATE, class OP>
	static void Operation(STATE &state, const A &value, const B &name, AggregateBinaryInput &call) {
		auto collator = state.collator ? state.collator : cf_collator_find({name.GetData(), name.GetSize()});
		if (!collator) {
			throw InvalidInputException("22000: the engine does not support this collation");
		}
		Offer(state, collator, {value.GetData(), value.GetSize()}, call.input.allocator);
	}

	template <class STATE, class OP>
	static void Combine(const STATE &source, STATE &target, AggregateInputData &input) {
		if (source.collator) {
			Offer(target, source.collator, {source.data, source.size}, input.allocator);
		}
	}

	template <class RESULT, class STATE>
	static void Finalize(STATE &state, RESULT &result, AggregateFinalizeData &output) {
		if (state.collator) {
			result = output.ReturnString(string_t(state.data, static_cast<uint32_t>(state.size)));
		} else {
			output.ReturnNull();
		}
	}

	static AggregateFunction Named(const char *name) {
		auto function = AggregateFunction::BinaryAggregate<ExtremeState, string_t, string_t, string_t, Extreme>(
		    LogicalType::VARCHAR, LogicalType::VARCHAR, LogicalType::VARCHAR);
		function.name = name;
		return function;
	}
};

} // namespace coldfront
