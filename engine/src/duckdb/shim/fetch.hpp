// The operator that fills in the values that scans have deferred. deferral.hpp adds it to a plan.
#pragma once

#include "bridge.hpp"
#include "duckdb/execution/physical_plan_generator.hpp"
#include "duckdb/planner/operator/logical_extension_operator.hpp"

namespace coldfront {

// Keeps the bytes that the strings of a vector refer to.
struct FetchedBuffer : VectorBuffer {
	std::shared_ptr<RustFetched> fetched;

	explicit FetchedBuffer(std::shared_ptr<RustFetched> fetched)
	    : VectorBuffer(VectorBufferType::OPAQUE_BUFFER), fetched(std::move(fetched)) {
	}
};

// An element of a fetched list.
struct FloatElement {
	float value;
	uint32_t is_null;
};

inline list_entry_t AppendFloats(Vector &lists, Text bytes) {
	list_entry_t list(ListVector::GetListSize(lists), bytes.size / sizeof(FloatElement));
	ListVector::Reserve(lists, list.offset + list.length);
	auto &elements = ListVector::GetEntry(lists);
	for (idx_t i = 0; i < list.length; i++) {
		auto element = Load<FloatElement>(const_data_ptr_cast(bytes.data) + i * sizeof(FloatElement));
		FlatVector::GetData<float>(elements)[list.offset + i] = element.value;
		FlatVector::Validity(elements).Set(list.offset + i, !element.is_null);
	}
	ListVector::SetListSize(lists, list.offset + list.length);
	return list;
}

// Replaces a NULL of a flat vector.
inline void SetValue(Vector &vector, idx_t row, Text bytes) {
	auto type = vector.GetType().InternalType();
	if (type == PhysicalType::VARCHAR) {
		FlatVector::GetData<string_t>(vector)[row] = string_t(bytes.data, static_cast<uint32_t>(bytes.size));
	} else if (type == PhysicalType::LIST) {
		FlatVector::GetData<list_entry_t>(vector)[row] = AppendFloats(vector, bytes);
	} else if (auto width = GetTypeIdSize(type); width <= bytes.size) {
		// A decimal has 16 bytes, of which the first are the least significant.
		memcpy(FlatVector::GetData(vector) + row * width, bytes.data, width);
	} else {
		throw IOException("a fetched value is too short for its type");
	}
	FlatVector::Validity(vector).SetValid(row);
}

// Returns the columns of its input without that of the places.
struct PhysicalFetch : PhysicalOperator {
	struct State : OperatorState {
		// The first row of the input that has not been passed on.
		idx_t next = 0;
		Growth growth {};
	};
	std::shared_ptr<RustDeferral> deferral;
	idx_t place_column;

	PhysicalFetch(PhysicalPlan &plan, PhysicalOperator &child, vector<LogicalType> types,
	              std::shared_ptr<RustDeferral> deferral, idx_t place_column)
	    : PhysicalOperator(plan, PhysicalOperatorType::EXTENSION, std::move(types), child.estimated_cardinality),
	      deferral(std::move(deferral)), place_column(place_column) {
		children.push_back(child);
	}
	bool ParallelOperator() const override {
		return true;
	}
	unique_ptr<OperatorState> GetOperatorState(ExecutionContext &) const override {
		return make_uniq<State>();
	}
	Vector &Source(DataChunk &input, idx_t column) const {
		return input.data[column < place_column ? column : column + 1];
	}

	OperatorResultType Execute(ExecutionContext &context, DataChunk &input, DataChunk &output, GlobalOperatorState &,
	                           OperatorState &own) const override {
		auto &state = own.Cast<State>();
		idx_t first = state.next, count = input.size() - first;
		vector<bool> is_filled(types.size(), false);
		if (auto fetched = Fetch(context.client, input.data[place_column], first, input.size())) {
			count = cf_fetched_rows(fetched.get());
			idx_t bytes = 0;
			FetchedValue value;
			for (size_t i = 0; cf_fetched_value(fetched.get(), i, &value); i++) {
				auto &column = output.data[value.output];
				if (!is_filled[value.output]) {
					is_filled[value.output] = true;
					VectorOperations::Copy(Source(input, value.output), column, first + count, first, 0);
					if (column.GetType().InternalType() == PhysicalType::VARCHAR) {
						StringVector::AddBuffer(column, make_buffer<FetchedBuffer>(fetched));
					}
				}
				SetValue(column, value.row, value.bytes);
				bytes += value.bytes.size;
			}
			if (cf_outgrows_limit(&state.growth, bytes)) {
				throw OutOfMemoryException("the statement keeps too many large values in memory");
			}
		}
		for (idx_t column = 0; column < types.size(); column++) {
			if (!is_filled[column] && count == input.size()) {
				output.data[column].Reference(Source(input, column));
			} else if (!is_filled[column]) {
				output.data[column].Slice(Source(input, column), SelectionVector(first, count), count);
			}
		}
		output.SetCardinality(count);
		state.next = first + count < input.size() ? first + count : 0;
		return state.next ? OperatorResultType::HAVE_MORE_OUTPUT : OperatorResultType::NEED_MORE_INPUT;
	}

	// Returns the values of the first rows of a range, or null if the scans have deferred nothing.
	std::shared_ptr<RustFetched> Fetch(ClientContext &context, Vector &column, idx_t begin, idx_t end) const {
		if (begin == end || (column.GetVectorType() == VectorType::CONSTANT_VECTOR && ConstantVector::IsNull(column))) {
			return nullptr;
		}
		UnifiedVectorFormat format;
		column.ToUnifiedFormat(end, format);
		vector<uint64_t> places;
		for (idx_t row = begin; row < end; row++) {
			auto at = format.sel->get_index(row);
			places.push_back(format.validity.RowIsValid(at) ? UnifiedVectorFormat::GetData<int64_t>(format)[at] : 0);
		}
		RustFetched *fetched = nullptr;
		Invoke(context, [&](Call *call) { fetched = cf_deferral_fetch(call, deferral.get(), places.data(), places.size()); });
		return std::shared_ptr<RustFetched>(fetched, cf_fetched_free);
	}
};

struct LogicalFetch : LogicalExtensionOperator {
	std::shared_ptr<RustDeferral> deferral;
	idx_t place_column = 0;

	vector<ColumnBinding> GetColumnBindings() override {
		auto bindings = children[0]->GetColumnBindings();
		bindings.erase_at(place_column);
		return bindings;
	}
	void ResolveTypes() override {
		types = children[0]->types;
		types.erase_at(place_column);
	}
	bool SupportSerialization() const override {
		return false;
	}
	PhysicalOperator &CreatePlan(ClientContext &, PhysicalPlanGenerator &planner) override {
		return planner.Make<PhysicalFetch>(planner.CreatePlan(*children[0]), types, deferral, place_column);
	}
};

} // namespace coldfront
