// An optimizer pass that makes the scalar functions of a plan notice an interrupt. DuckDB looks for one only between
// chunks, and a function can take hours for a chunk of long values. The same wrapper refuses results that are too large.
#pragma once

#include "bridge.hpp"
#include "duckdb/planner/expression/bound_constant_expression.hpp"
#include "duckdb/planner/expression/bound_function_expression.hpp"
#include "duckdb/planner/expression_iterator.hpp"
#include "duckdb/planner/filter/conjunction_filter.hpp"
#include "duckdb/planner/filter/expression_filter.hpp"
#include "duckdb/planner/operator/logical_get.hpp"
#include "duckdb/storage/buffer_manager.hpp"
#include "portions.hpp"

namespace coldfront {

enum class Matcher : uint8_t { DUCKDB, LIKE, NOT_LIKE, CONTAINS };

struct Treatment {
	Matcher matcher;
	// The function gets no more than about this many bytes of arguments in one call.
	size_t slice_bytes;
	// The result has a copy of this argument for each match in the first one. It is 0 for other functions.
	size_t repeated;
	// Each backslash in that argument may stand for the matched text.
	bool has_references;
	// The function fails for ordinary values, which a query may have filtered out.
	bool is_partial;
};

extern "C" {
Treatment cf_treatment(Text function, bool is_compiled, size_t constant_bytes);
// Returns null, or a static error message.
const char *cf_match(Matcher, Text value, Text pattern, Text escape, bool *matches);
bool cf_is_oversized(idx_t result_bytes, idx_t limit_bytes);
}

// The statement for which this thread is evaluating a function.
static thread_local ClientContext *evaluating = nullptr;

extern "C" bool cf_is_interrupted() noexcept {
	return evaluating && evaluating->interrupted.load(std::memory_order_relaxed);
}

inline void CheckInterrupt() {
	if (cf_is_interrupted()) {
		throw InterruptException();
	}
}

inline bool Match(Matcher matcher, const string_t &value, const string_t &pattern, const string_t &escape) {
	bool matches = false;
	if (auto error = cf_match(matcher, {value.GetData(), value.GetSize()}, {pattern.GetData(), pattern.GetSize()},
	                          {escape.GetData(), escape.GetSize()}, &matches)) {
		throw SyntaxException(error);
	}
	return matches;
}

inline scalar_function_t MatchFunction(Matcher matcher) {
	return [matcher](DataChunk &input, ExpressionState &, Vector &result) {
		auto &data = input.data;
		if (data.size() == 3) {
			return TernaryExecutor::Execute<string_t, string_t, string_t, bool>(
			    data[0], data[1], data[2], result, input.size(),
			    [&](string_t value, string_t pattern, string_t escape) { return Match(matcher, value, pattern, escape); });
		}
		string_t none("", 0);
		BinaryExecutor::Execute<string_t, string_t, bool>(
		    data[0], data[1], result, input.size(),
		    [&](string_t value, string_t pattern) { return Match(matcher, value, pattern, none); });
	};
}

// Reports the size of each string or list in a vector. An element of a list counts as much as a short string.
template <class F>
void ForEachSize(Vector &vector, idx_t count, F report) {
	auto type = vector.GetType().InternalType();
	if (type != PhysicalType::VARCHAR && type != PhysicalType::LIST) {
		return;
	}
	UnifiedVectorFormat format;
	vector.ToUnifiedFormat(count, format);
	for (idx_t row = 0; row < count; row++) {
		auto at = format.sel->get_index(row);
		if (format.validity.RowIsValid(at)) {
			report(row, type == PhysicalType::VARCHAR
			                ? reinterpret_cast<const string_t *>(format.data)[at].GetSize()
			                : reinterpret_cast<const list_entry_t *>(format.data)[at].length * sizeof(string_t));
		}
	}
}

inline idx_t TotalSize(Vector &vector, idx_t count) {
	auto is_constant = vector.GetVectorType() == VectorType::CONSTANT_VECTOR;
	idx_t total = 0;
	ForEachSize(vector, is_constant ? 1 : count, [&](idx_t, idx_t bytes) { total += bytes; });
	return is_constant ? total * count : total;
}

// DuckDB does not count the results of functions toward its memory limit, so this also fails a chunk that exceeds it.
inline void CallInSlices(const scalar_function_t &function, idx_t slice_bytes, DataChunk &input, ExpressionState &state,
                         Vector &result) {
	vector<idx_t> sizes(input.size());
	for (auto &argument : input.data) {
		ForEachSize(argument, input.size(), [&](idx_t row, idx_t bytes) { sizes[row] += bytes; });
	}
	Vector whole(result.GetType(), MaxValue<idx_t>(input.size(), STANDARD_VECTOR_SIZE));
	idx_t result_bytes = 0;
	for (idx_t start = 0, end = 0; start < input.size(); start = end) {
		for (idx_t bytes = 0; end < input.size() && bytes < slice_bytes; end++) {
			bytes += sizes[end];
		}
		DataChunk slice;
		slice.InitializeEmpty(input.GetTypes());
		for (idx_t column = 0; column < input.ColumnCount(); column++) {
			slice.data[column].Slice(input.data[column], start, end);
		}
		slice.SetCardinality(end - start);
		Vector part(result.GetType(), end - start);
		function(slice, state, part);
		CheckInterrupt();
		result_bytes += TotalSize(part, end - start);
		if (result_bytes > BufferManager::GetBufferManager(state.GetContext()).GetMaxMemory()) {
			throw OutOfMemoryException("could not allocate the results of a function");
		}
		VectorOperations::Copy(part, whole, end - start, 0, start);
	}
	result.Reference(whole);
}

// Returns the size of a function's result for one row, with another text as its repeated argument.
inline idx_t SizeWith(const scalar_function_t &function, DataChunk &input, ExpressionState &state, idx_t row,
                      size_t repeated, const char *text) {
	DataChunk trial;
	trial.InitializeEmpty(input.GetTypes());
	for (idx_t column = 0; column < input.ColumnCount(); column++) {
		trial.data[column].Slice(input.data[column], row, row + 1);
	}
	trial.data[repeated].Reference(Value(text));
	trial.SetCardinality(1);
	Vector result(LogicalType::VARCHAR, 1);
	function(trial, state, result);
	CheckInterrupt();
	return TotalSize(result, 1);
}

// These functions build a result outside DuckDB's allocator, and its size can be the product of two arguments. If that is
// too large, two calls with short replacements reveal the number of matches and their length.
inline scalar_function_t WithBoundedResults(scalar_function_t function, Treatment treatment) {
	return [=](DataChunk &input, ExpressionState &state, Vector &result) {
		auto limit = state.HasContext() ? BufferManager::GetBufferManager(state.GetContext()).GetMaxMemory() : 0;
		UnifiedVectorFormat replacements;
		input.data[treatment.repeated].ToUnifiedFormat(input.size(), replacements);
		ForEachSize(input.data[0], input.size(), [&](idx_t row, idx_t bytes) {
			auto at = replacements.sel->get_index(row);
			if (!replacements.validity.RowIsValid(at)) {
				return;
			}
			auto &replacement = UnifiedVectorFormat::GetData<string_t>(replacements)[at];
			auto text = std::string_view(replacement.GetData(), replacement.GetSize());
			if (!cf_is_oversized((bytes + 1) * (text.size() + 1), limit)) {
				return;
			}
			auto kept = SizeWith(function, input, state, row, treatment.repeated, "");
			auto matches = SizeWith(function, input, state, row, treatment.repeated, "-") - kept;
			idx_t references = treatment.has_references ? std::count(text.begin(), text.end(), '\\') : 0;
			if (cf_is_oversized(kept + matches * text.size() + references * (bytes - kept), limit)) {
				throw OutOfMemoryException("the result of a function is too large");
			}
		});
		function(input, state, result);
	};
}

inline scalar_function_t Interruptible(scalar_function_t function, idx_t slice_bytes) {
	return [=](DataChunk &input, ExpressionState &state, Vector &result) {
		if (!state.HasContext()) {
			return function(input, state, result);
		}
		struct Restore {
			ClientContext *outer;
			~Restore() {
				evaluating = outer;
			}
		} restore {evaluating};
		evaluating = &state.GetContext();
		idx_t bytes = 0;
		for (auto &argument : input.data) {
			bytes += TotalSize(argument, input.size());
		}
		try {
			if (bytes <= slice_bytes || input.size() == 1 || input.AllConstant()) {
				function(input, state, result);
			} else {
				CallInSlices(function, slice_bytes, input, state, result);
			}
		} catch (...) {
			CheckInterrupt();
			throw;
		}
		// A function that has noticed the interrupt may have left any result.
		CheckInterrupt();
	};
}

inline void MakeInterruptible(Expression &expression) {
	ExpressionIterator::EnumerateChildren(expression, [](Expression &child) { MakeInterruptible(child); });
	if (expression.GetExpressionClass() != ExpressionClass::BOUND_FUNCTION) {
		return;
	}
	auto &call = expression.Cast<BoundFunctionExpression>();
	if (!call.function.HasFunctionCallback()) {
		return;
	}
	auto is_text = [](auto &child) { return child->return_type.id() == LogicalTypeId::VARCHAR; };
	bool has_texts = call.children.size() >= 2 && std::all_of(call.children.begin(), call.children.end(), is_text);
	size_t constant_bytes = SIZE_MAX;
	if (has_texts && call.children[1]->type == ExpressionType::VALUE_CONSTANT) {
		auto &value = call.children[1]->Cast<BoundConstantExpression>().value;
		constant_bytes = value.IsNull() ? 0 : StringValue::Get(value).size();
	}
	auto treatment = cf_treatment(Borrow(call.function.name), call.bind_info != nullptr, constant_bytes);
	bool is_replaced = has_texts && treatment.matcher != Matcher::DUCKDB;
	auto function = is_replaced ? MatchFunction(treatment.matcher) : call.function.GetFunctionCallback();
	if (has_texts && treatment.repeated) {
		function = WithBoundedResults(std::move(function), treatment);
	}
	call.function.SetFunctionCallback(Interruptible(std::move(function), treatment.slice_bytes));
	// DuckDB computes an infallible function for all entries of a dictionary at once, however few rows it was given.
	if (treatment.is_partial || CopiesLargeConstant(call)) {
		call.function.SetFallible();
	}
}

inline void MakeInterruptible(TableFilter &filter) {
	if (filter.filter_type == TableFilterType::EXPRESSION_FILTER) {
		MakeInterruptible(*filter.Cast<ExpressionFilter>().expr);
	} else if (filter.filter_type == TableFilterType::CONJUNCTION_AND ||
	           filter.filter_type == TableFilterType::CONJUNCTION_OR) {
		for (auto &child : static_cast<ConjunctionFilter &>(filter).child_filters) {
			MakeInterruptible(*child);
		}
	}
}

inline void MakeInterruptible(LogicalOperator &plan) {
	for (auto &child : plan.children) {
		MakeInterruptible(*child);
	}
	LogicalOperatorVisitor::EnumerateExpressions(
	    plan, [](unique_ptr<Expression> *expression) { MakeInterruptible(**expression); });
	if (plan.type == LogicalOperatorType::LOGICAL_GET) {
		for (auto &[column, filter] : plan.Cast<LogicalGet>().table_filters.filters) {
			MakeInterruptible(*filter);
		}
	}
}

} // namespace coldfront
