// Reads a column from a former field whose values no cast converts. See common/core/src/conversion.rs.
#pragma once

#include "convert.hpp"
#include "duckdb/common/multi_file/multi_file_states.hpp"
#include "duckdb/planner/expression/bound_function_expression.hpp"

namespace coldfront {

// Converts values by way of their text, or the elements of lists.
inline void ConvertValues(const RustConversions *steps, Vector &from, Vector &to, idx_t count) {
	from.Flatten(count);
	if (from.GetType().id() == LogicalTypeId::LIST) {
		auto elements = ListVector::GetListSize(from);
		std::copy_n(FlatVector::GetData<list_entry_t>(from), count, FlatVector::GetData<list_entry_t>(to));
		FlatVector::Validity(to).Copy(FlatVector::Validity(from), count);
		ListVector::Reserve(to, elements);
		ListVector::SetListSize(to, elements);
		if (elements > 0) {
			ConvertValues(steps, ListVector::GetEntry(from), ListVector::GetEntry(to), elements);
		}
		return;
	}
	Vector texts(LogicalType::VARCHAR, count), converted(LogicalType::VARCHAR, count), result(to.GetType(), count);
	VectorOperations::DefaultCast(from, texts, count);
	string output;
	UnaryExecutor::Execute<string_t, string_t>(texts, converted, count, [&](const string_t &text) {
		cf_conversions_apply(steps, {text.GetData(), text.GetSize()}, &output);
		return StringVector::AddString(converted, output);
	});
	VectorOperations::DefaultCast(converted, result, count);
	VectorOperations::Copy(result, to, count, 0, 0);
}

// The conversions of the wanted columns of one file. DuckDB is told that such a column still is its former field, so that
// it adds no cast. The conversion is then put into the column's filter and around its output.
class TextConversions {
public:
	TextConversions(const RustFile *file, const BaseFileReader &reader, const vector<MultiFileColumnDefinition> &columns,
	                const vector<ColumnIndex> &wanted)
	    : columns(columns) {
		for (idx_t position = 0; position < wanted.size(); position++) {
			auto column = wanted[position].GetPrimaryIndex();
			if (IsVirtualColumn(column)) {
				continue;
			}
			auto id = columns[column].GetIdentifierFieldId();
			std::shared_ptr<RustConversions> steps(cf_file_conversions(file, id), cf_conversions_free);
			for (idx_t stored = 0; steps && stored < reader.columns.size(); stored++) {
				if (reader.columns[stored].GetIdentifierFieldId() == cf_file_stored_id(file, id)) {
					Add(position, column, reader.columns[stored], steps);
				}
			}
		}
	}

	// Returns the table's columns, with the former fields in their places.
	const vector<MultiFileColumnDefinition> &Columns() const {
		return functions.empty() ? columns : as_stored;
	}

	bool Has(idx_t position) const {
		return functions.count(position);
	}

	// Converts the stored value of a wanted column, if that is necessary.
	unique_ptr<Expression> Apply(idx_t position, unique_ptr<Expression> value) const {
		if (!Has(position)) {
			return value;
		}
		auto &function = functions.at(position);
		vector<unique_ptr<Expression>> arguments;
		arguments.push_back(std::move(value));
		return make_uniq<BoundFunctionExpression>(function.GetReturnType(), function, std::move(arguments), nullptr);
	}

private:
	void Add(idx_t position, idx_t column, const MultiFileColumnDefinition &stored,
	         std::shared_ptr<RustConversions> steps) {
		if (functions.empty()) {
			as_stored = columns;
		}
		as_stored[column] = stored;
		auto convert = [steps](DataChunk &input, ExpressionState &, Vector &output) {
			bool is_constant = input.AllConstant();
			ConvertValues(steps.get(), input.data[0], output, is_constant ? 1 : input.size());
			output.SetVectorType(is_constant ? VectorType::CONSTANT_VECTOR : VectorType::FLAT_VECTOR);
		};
		functions.emplace(position, ScalarFunction("coldfront_convert", {stored.type}, columns[column].type, convert));
	}

	const vector<MultiFileColumnDefinition> &columns;
	vector<MultiFileColumnDefinition> as_stored;
	map<idx_t, ScalarFunction> functions;
};

} // namespace coldfront
