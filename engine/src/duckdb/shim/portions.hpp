// Operators that limit the chunks of a query by their bytes, with the sizes that ../portions.rs gives. DuckDB limits a chunk
// only by its rows, and each of them can refer to the same large value until an operator copies it.
#pragma once

#include "bridge.hpp"
#include "duckdb/execution/operator/filter/physical_filter.hpp"
#include "duckdb/execution/operator/join/physical_delim_join.hpp"
#include "duckdb/execution/operator/projection/physical_projection.hpp"
#include "duckdb/execution/physical_plan_generator.hpp"
#include "duckdb/planner/expression/bound_constant_expression.hpp"
#include "duckdb/planner/expression/bound_reference_expression.hpp"
#include "duckdb/planner/expression_iterator.hpp"
#include "duckdb/planner/operator/logical_extension_operator.hpp"

namespace coldfront {

inline bool HasVariableSize(const LogicalType &type) {
	if (type.InternalType() == PhysicalType::STRUCT) {
		auto &members = StructType::GetChildTypes(type);
		return std::any_of(members.begin(), members.end(), [](auto &member) { return HasVariableSize(member.second); });
	}
	return type.InternalType() == PhysicalType::VARCHAR || type.IsNested();
}

// Returns the bytes that a copy of some rows would take.
inline idx_t ExpandedBytes(const RecursiveUnifiedVectorFormat &vector, idx_t begin, idx_t end) {
	auto type = vector.logical_type.InternalType();
	idx_t bytes = 0;
	if (type == PhysicalType::STRUCT) {
		for (auto &member : vector.children) {
			bytes += ExpandedBytes(member, begin, end);
		}
		return bytes;
	}
	if (type != PhysicalType::VARCHAR && type != PhysicalType::LIST && type != PhysicalType::ARRAY) {
		return (end - begin) * GetTypeIdSize(type);
	}
	auto selection = vector.unified.sel->data();
	auto validity = vector.unified.validity.GetData();
	auto data = vector.unified.data;
	for (idx_t row = begin; row < end; row++) {
		idx_t at = selection ? selection[row] : row;
		if (validity && !(validity[at / 64] >> (at % 64) & 1)) {
			continue;
		}
		if (type == PhysicalType::VARCHAR) {
			bytes += reinterpret_cast<const string_t *>(data)[at].GetSize();
		} else if (type == PhysicalType::LIST) {
			auto &list = reinterpret_cast<const list_entry_t *>(data)[at];
			bytes += ExpandedBytes(vector.children[0], list.offset, list.offset + list.length) + list.length;
		} else {
			auto length = ArrayType::GetSize(vector.logical_type);
			bytes += ExpandedBytes(vector.children[0], at * length, (at + 1) * length);
		}
	}
	return bytes;
}

inline RecursiveUnifiedVectorFormat Unified(Vector &vector, idx_t rows) {
	RecursiveUnifiedVectorFormat format;
	Vector::RecursiveToUnifiedFormat(vector, rows, format);
	return format;
}

// Returns at least the bytes that a copy of the columns of variable size would take.
inline idx_t BytesAtMost(DataChunk &chunk) {
	idx_t bytes = 0, rows = chunk.size();
	for (auto &column : chunk.data) {
		if (rows == 0 || !HasVariableSize(column.GetType())) {
			continue;
		}
		if (column.GetVectorType() == VectorType::CONSTANT_VECTOR) {
			bytes += rows * ExpandedBytes(Unified(column, 1), 0, 1);
			continue;
		}
		// A small dictionary takes less time to measure than the rows that refer to it.
		bool has_dictionary = column.GetVectorType() == VectorType::DICTIONARY_VECTOR && !column.GetType().IsNested();
		auto entries = has_dictionary ? DictionaryVector::DictionarySize(column) : optional_idx();
		if (!entries.IsValid() || entries.GetIndex() > rows / 8) {
			bytes += ExpandedBytes(Unified(column, rows), 0, rows);
			continue;
		}
		auto dictionary = Unified(DictionaryVector::Child(column), entries.GetIndex());
		idx_t longest = 0;
		for (idx_t entry = 0; entry < entries.GetIndex(); entry++) {
			longest = MaxValue(longest, ExpandedBytes(dictionary, entry, entry + 1));
		}
		bytes += rows * longest;
	}
	return bytes;
}

inline void ReferToRows(DataChunk &target, DataChunk &source, idx_t first, idx_t count) {
	target.Reference(source);
	if (count < source.size()) {
		target.Slice(first, count);
	}
}

// Passes on the rows of its child in portions. It also collects small chunks in the child's stead, because DuckDB would
// collect a whole chunk of rows whatever their size.
struct Portions : CachingPhysicalOperator {
	struct State : CachingOperatorState {
		// The first row of the input that has not been passed on.
		idx_t next = 0;
		Growth growth {};
	};

	Portions(PhysicalPlan &plan, PhysicalOperator &child, bool collects)
	    : CachingPhysicalOperator(plan, PhysicalOperatorType::EXTENSION, child.types, child.estimated_cardinality) {
		caching_supported = collects;
		children.push_back(child);
	}
	bool ParallelOperator() const override {
		return true;
	}
	unique_ptr<OperatorState> GetOperatorState(ExecutionContext &) const override {
		return make_uniq<State>();
	}
	OperatorResultType ExecuteInternal(ExecutionContext &, DataChunk &input, DataChunk &output, GlobalOperatorState &,
	                                   OperatorState &own) const override {
		auto &state = own.Cast<State>();
		if (state.next == 0 && BytesAtMost(input) * STANDARD_VECTOR_SIZE <= cf_portion_bytes() * input.size()) {
			output.Reference(input);
			// DuckDB does not collect across inputs if the sink needs batch numbers. A few rows must still lose their
			// dictionaries, or a function would be computed for all entries, and could fail for a row that was filtered out.
			if (caching_supported && output.size() <= CACHE_THRESHOLD) {
				output.Flatten();
			}
			return OperatorResultType::NEED_MORE_INPUT;
		}
		state.initialized = true;
		state.can_cache_chunk = OperatorCachingMode::NONE;
		if (auto collected = std::move(state.cached_chunk); collected && collected->size() > 0) {
			output.Move(*collected);
			return OperatorResultType::HAVE_MORE_OUTPUT;
		}
		auto [end, bytes] = NextPortion(input, state.next);
		if (cf_outgrows_limit(&state.growth, bytes)) {
			throw OutOfMemoryException("the statement keeps too many large values in memory");
		}
		ReferToRows(output, input, state.next, end - state.next);
		state.next = end < input.size() ? end : 0;
		return state.next ? OperatorResultType::HAVE_MORE_OUTPUT : OperatorResultType::NEED_MORE_INPUT;
	}

	// Returns where a portion ends, and about its size.
	static pair<idx_t, idx_t> NextPortion(DataChunk &input, idx_t first) {
		vector<RecursiveUnifiedVectorFormat> columns(input.ColumnCount());
		for (idx_t column = 0; column < columns.size(); column++) {
			Vector::RecursiveToUnifiedFormat(input.data[column], input.size(), columns[column]);
		}
		idx_t bytes = 0, limit = cf_portion_bytes();
		for (idx_t row = first; row < input.size(); row++) {
			for (auto &column : columns) {
				bytes += ExpandedBytes(column, row, row + 1);
			}
			if (bytes > limit) {
				return {MaxValue(row, first + 1), bytes};
			}
		}
		return {input.size(), bytes};
	}
};

// Returns the expressions of a projection or a filter.
inline vector<reference<const Expression>> ExpressionsOf(PhysicalOperator &op) {
	vector<reference<const Expression>> expressions;
	if (op.type == PhysicalOperatorType::FILTER) {
		expressions.push_back(*op.Cast<PhysicalFilter>().expression);
	} else if (op.type == PhysicalOperatorType::PROJECTION) {
		for (auto &expression : op.Cast<PhysicalProjection>().select_list) {
			expressions.push_back(*expression);
		}
	}
	return expressions;
}

inline idx_t ConstantBytes(const Expression &expression) {
	idx_t bytes = 0;
	if (expression.GetExpressionClass() == ExpressionClass::BOUND_CONSTANT && HasVariableSize(expression.return_type)) {
		auto &value = expression.Cast<BoundConstantExpression>().value;
		if (!value.IsNull() && value.type().InternalType() == PhysicalType::VARCHAR) {
			return StringValue::Get(value).size();
		}
		Vector constant(value);
		bytes = ExpandedBytes(Unified(constant, 1), 0, 1);
	}
	ExpressionIterator::EnumerateChildren(expression, [&](const Expression &part) { bytes += ConstantBytes(part); });
	return bytes;
}

// Whether the result of a call may have a copy of a large constant in each row.
inline bool CopiesLargeConstant(const Expression &call) {
	return HasVariableSize(call.return_type) && cf_is_large_constant(ConstantBytes(call));
}

// Runs a projection or a filter on a part of its input at a time. The sizes of computed values are not known in advance, so
// the memory that one part has taken gives the length of the next.
struct Paced : PhysicalOperator {
	struct State : OperatorState {
		unique_ptr<OperatorState> inner;
		DataChunk part;
		idx_t next = 0;
		// This is zero before the first chunk.
		idx_t rows = 0;
	};
	PhysicalOperator &inner;
	idx_t constant_bytes = 0;

	Paced(PhysicalPlan &plan, PhysicalOperator &inner)
	    : PhysicalOperator(plan, PhysicalOperatorType::EXTENSION, inner.types, inner.estimated_cardinality),
	      inner(inner) {
		children.push_back(inner.children[0]);
		for (auto &expression : ExpressionsOf(inner)) {
			constant_bytes += ConstantBytes(expression);
		}
	}
	bool ParallelOperator() const override {
		return true;
	}
	unique_ptr<OperatorState> GetOperatorState(ExecutionContext &context) const override {
		auto state = make_uniq<State>();
		state->inner = inner.GetOperatorState(context);
		state->part.InitializeEmpty(children[0].get().types);
		return unique_ptr<OperatorState>(state.release());
	}
	OperatorResultType Execute(ExecutionContext &context, DataChunk &input, DataChunk &output,
	                           GlobalOperatorState &global, OperatorState &own) const override {
		auto &state = own.Cast<State>();
		auto run = [&](idx_t count) {
			ReferToRows(state.part, input, state.next, count);
			auto before = cf_thread_allocated();
			inner.Execute(context, state.part, output, global, *state.inner);
			state.rows = cf_paced_rows(count, cf_thread_allocated() - before, constant_bytes);
		};
		// The results of trials are discarded, because a short result would otherwise reach the client in several batches.
		auto trial = state.rows ? 0 : cf_trial_rows(0, 0, input.size());
		for (; trial; trial = cf_trial_rows(trial, state.rows, input.size())) {
			run(trial);
			output.Reset();
		}
		auto count = MinValue(MaxValue<idx_t>(state.rows, 1), input.size() - state.next);
		run(count);
		state.next = state.next + count < input.size() ? state.next + count : 0;
		return state.next ? OperatorResultType::HAVE_MORE_OUTPUT : OperatorResultType::NEED_MORE_INPUT;
	}
};

inline bool ComputesVariableSize(const Expression &expression) {
	auto kind = expression.GetExpressionClass();
	bool computes = kind != ExpressionClass::BOUND_REF && kind != ExpressionClass::BOUND_CONSTANT &&
	                HasVariableSize(expression.return_type);
	ExpressionIterator::EnumerateChildren(expression,
	                                      [&](const Expression &part) { computes = computes || ComputesVariableSize(part); });
	return computes;
}

// A trial would repeat the side effects of a volatile function.
inline bool CanBePaced(PhysicalOperator &op) {
	auto expressions = ExpressionsOf(op);
	return std::any_of(expressions.begin(), expressions.end(), ComputesVariableSize) &&
	       std::none_of(expressions.begin(), expressions.end(), [](auto &it) { return it.get().IsVolatile(); });
}

// Whether the chunks of an operator can be larger than those of its input.
inline bool CanEnlargeChunks(PhysicalOperator &op) {
	using Type = PhysicalOperatorType;
	if (op.type == Type::PROJECTION) {
		set<idx_t> passed;
		auto &list = op.Cast<PhysicalProjection>().select_list;
		return std::any_of(list.begin(), list.end(), [&](const unique_ptr<Expression> &it) {
			return HasVariableSize(it->return_type) && (it->GetExpressionClass() != ExpressionClass::BOUND_REF ||
			                                            !passed.insert(it->Cast<BoundReferenceExpression>().index).second);
		});
	}
	static const set<Type> others {Type::TABLE_SCAN, Type::CTE_SCAN,         Type::UNNEST,          Type::INOUT_FUNCTION,
	                               Type::ORDER_BY,   Type::TOP_N,            Type::LIMIT,           Type::HASH_GROUP_BY,
	                               Type::WINDOW,     Type::STREAMING_WINDOW, Type::LEFT_DELIM_JOIN, Type::RIGHT_DELIM_JOIN};
	return (others.count(op.type) || dynamic_cast<CachingPhysicalOperator *>(&op)) &&
	       std::any_of(op.types.begin(), op.types.end(), HasVariableSize);
}

// Returns the operator that takes the place of `op`.
inline PhysicalOperator &LimitChunks(PhysicalPlanGenerator &planner, PhysicalOperator &op) {
	auto delim = dynamic_cast<PhysicalDelimJoin *>(&op);
	auto &last = delim ? delim->join : op;
	for (auto parent : set<PhysicalOperator *> {&op, &last}) {
		for (auto &child : parent->children) {
			child = LimitChunks(planner, child);
		}
	}
	bool is_paced = CanBePaced(op);
	if (!is_paced && !CanEnlargeChunks(op)) {
		return op;
	}
	auto caching = dynamic_cast<CachingPhysicalOperator *>(&last);
	bool collects = caching && std::exchange(caching->caching_supported, false);
	auto &paced = is_paced ? planner.Make<Paced>(op) : op;
	return collects || CanEnlargeChunks(op) ? planner.Make<Portions>(paced, collects) : paced;
}

// The root of a query. The operators are added to the finished physical plan, so they change none of the planner's choices.
struct LimitedChunks : LogicalExtensionOperator {
	vector<ColumnBinding> GetColumnBindings() override {
		return children[0]->GetColumnBindings();
	}
	void ResolveTypes() override {
		types = children[0]->types;
	}
	bool SupportSerialization() const override {
		return false;
	}
	PhysicalOperator &CreatePlan(ClientContext &, PhysicalPlanGenerator &planner) override {
		return LimitChunks(planner, planner.CreatePlan(*children[0]));
	}
};

// The operators that write may depend on the shape of their input, so only queries are changed.
inline void LimitChunksOfQuery(unique_ptr<LogicalOperator> &plan) {
	using Type = LogicalOperatorType;
	static const set<Type> queries {Type::LOGICAL_PROJECTION, Type::LOGICAL_ORDER_BY, Type::LOGICAL_TOP_N,
	                                Type::LOGICAL_LIMIT,      Type::LOGICAL_DISTINCT, Type::LOGICAL_UNION,
	                                Type::LOGICAL_INTERSECT,  Type::LOGICAL_EXCEPT,   Type::LOGICAL_EXTENSION_OPERATOR};
	auto top = plan.get();
	while (top->type == Type::LOGICAL_MATERIALIZED_CTE) {
		top = top->children[1].get();
	}
	if (queries.count(top->type)) {
		auto root = make_uniq<LimitedChunks>();
		root->children.push_back(std::move(plan));
		plan = std::move(root);
	}
}

} // namespace coldfront

// This definition replaces that of the library, which counts 16 bytes for a string of any length. It measures the buffer of
// a streamed result, and no other interface can change that buffer.
duckdb::idx_t duckdb::DataChunk::GetAllocationSize() const {
	idx_t fixed_bytes = 0;
	for (auto &column : data) {
		fixed_bytes += column.GetAllocationSize(size());
	}
	// The buffer's chunks are flat, so measuring does not change them.
	return coldfront::cf_buffered_bytes(fixed_bytes, coldfront::BytesAtMost(const_cast<DataChunk &>(*this)));
}
