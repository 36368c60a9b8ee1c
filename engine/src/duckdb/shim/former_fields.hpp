// Reads a column from the field that it had before its type was changed. See common/lake/src/metadata/conversions.rs.
#pragma once

#include "convert.hpp"
#include "duckdb/common/multi_file/multi_file_states.hpp"
#include "duckdb/planner/expression/bound_cast_expression.hpp"
#include "duckdb/planner/expression/bound_reference_expression.hpp"

namespace coldfront {

// Gives the former fields of a file the IDs of their columns, after which DuckDB casts them. Returns the position of each
// such column among the wanted ones, and among those of the file.
inline vector<pair<idx_t, idx_t>> UseFormerFields(const RustFile *file, BaseFileReader &reader,
                                                  const vector<MultiFileColumnDefinition> &columns,
                                                  const vector<ColumnIndex> &wanted) {
	vector<pair<idx_t, idx_t>> converted;
	for (idx_t position = 0; position < wanted.size(); position++) {
		auto column = wanted[position].GetPrimaryIndex();
		if (IsVirtualColumn(column)) {
			continue;
		}
		auto id = columns[column].GetIdentifierFieldId();
		auto former = cf_file_stored_id(file, id);
		for (idx_t stored = 0; former != id && stored < reader.columns.size(); stored++) {
			// A scan can want a column twice, so the field may have its new ID already.
			auto stored_id = reader.columns[stored].GetIdentifierFieldId();
			if (stored_id == former || stored_id == id) {
				reader.columns[stored].identifier = Value::INTEGER(id);
				converted.emplace_back(position, stored);
			}
		}
	}
	return converted;
}

inline bool IsMicrosecondTimestamp(const LogicalType &type) {
	return type.id() == LogicalTypeId::TIMESTAMP || type.id() == LogicalTypeId::TIMESTAMP_TZ;
}

// Returns a filter that compares with constants as one for the other type of timestamp, and null for any other filter.
inline unique_ptr<TableFilter> Relabeled(const TableFilter &filter, const LogicalType &type) {
	if (filter.filter_type == TableFilterType::CONSTANT_COMPARISON) {
		auto &comparison = filter.Cast<ConstantFilter>();
		return make_uniq<ConstantFilter>(comparison.comparison_type, ToValue(ToScalar(comparison.constant), type));
	}
	if (filter.filter_type != TableFilterType::CONJUNCTION_AND) {
		return nullptr;
	}
	auto all = make_uniq<ConjunctionAndFilter>();
	for (auto &child : filter.Cast<ConjunctionAndFilter>().child_filters) {
		if (auto relabeled = Relabeled(*child, type)) {
			all->child_filters.push_back(std::move(relabeled));
		} else if (child->filter_type != TableFilterType::OPTIONAL_FILTER) {
			return nullptr;
		}
	}
	return all->child_filters.empty() ? nullptr : std::move(all);
}

// Replaces the cast that DuckDB has chosen for a former field with one that gives PostgreSQL's values.
inline void CorrectConversion(MultiFileReaderData &data, idx_t position, idx_t stored) {
	auto &reader = *data.reader;
	auto &output = data.expressions[position];
	// DuckDB moves the cast into the reader if it cannot convert the column's filter.
	auto moved = reader.expression_map.find(stored);
	bool is_moved = moved != reader.expression_map.end() && output->type == ExpressionType::BOUND_REF;
	auto &expression = is_moved ? moved->second : output;
	if (expression->type != ExpressionType::OPERATOR_CAST) {
		return;
	}
	auto &cast = expression->Cast<BoundCastExpression>();
	auto from = cast.child->return_type, to = cast.return_type;
	if (from.id() == LogicalTypeId::DECIMAL && DecimalType::GetWidth(from) == DecimalType::GetScale(from)) {
		// DuckDB would print 0.5 as ".5".
		auto wider = LogicalType::DECIMAL(DecimalType::GetWidth(from) + 1, DecimalType::GetScale(from));
		auto widened = BoundCastExpression::AddDefaultCastToType(std::move(cast.child), wider);
		expression = BoundCastExpression::AddDefaultCastToType(std::move(widened), to);
	}
	if (!IsMicrosecondTimestamp(from) || !IsMicrosecondTimestamp(to)) {
		return;
	}
	// The usual cast goes through a calendar, in the time zone that raw SQL may have set.
	cast.bound_cast = BoundCastInfo(DefaultCasts::ReinterpretCast);
	if (!is_moved) {
		return;
	}
	// The reader prunes row groups only by the filters on stored values.
	auto index = output->Cast<BoundReferenceExpression>().index;
	auto &filter = reader.filters->filters.at(index);
	if (auto relabeled = Relabeled(*filter, from)) {
		filter = std::move(relabeled);
		cast.child = make_uniq<BoundReferenceExpression>(from, index);
		output = std::move(expression);
		reader.expression_map.erase(moved);
	}
}

} // namespace coldfront
