// Converts DuckDB's values, schemas and table filters to and from the plain structures of bridge.hpp.
#pragma once

#include "bridge.hpp"
#include "duckdb/common/multi_file/multi_file_data.hpp"
#include "duckdb/main/capi/capi_internal.hpp"
#include "duckdb/planner/expression/bound_constant_expression.hpp"
#include "duckdb/planner/expression_iterator.hpp"
#include "duckdb/planner/filter/conjunction_filter.hpp"
#include "duckdb/planner/filter/dynamic_filter.hpp"
#include "duckdb/planner/filter/expression_filter.hpp"
#include "duckdb/planner/filter/in_filter.hpp"
#include "duckdb/planner/filter/optional_filter.hpp"

namespace coldfront {

// The result borrows from the value. Its kind is NONE for NULL and for types that Iceberg does not have.
inline Scalar ToScalar(const Value &value) {
	auto integer = [](hugeint_t number) { return Scalar {Scalar::INTEGER, number.lower, number.upper, 0, {}}; };
	switch (value.IsNull() ? PhysicalType::INVALID : value.type().InternalType()) {
	case PhysicalType::BOOL:
		return integer(value.GetValueUnsafe<bool>());
	case PhysicalType::INT16:
	case PhysicalType::INT32:
	case PhysicalType::INT64:
	case PhysicalType::INT128:
		return integer(IntegralValue::Get(value));
	case PhysicalType::FLOAT:
	case PhysicalType::DOUBLE:
		return {Scalar::FLOAT, 0, 0, value.GetValue<double>(), {}};
	case PhysicalType::VARCHAR:
		return {Scalar::BYTES, 0, 0, 0, Borrow(StringValue::Get(value))};
	default:
		return {};
	}
}

inline Value ToValue(const Scalar &scalar, const LogicalType &type) {
	switch (scalar.kind) {
	case Scalar::INTEGER: {
		// All integer types are little-endian, so each is a prefix of the widest.
		hugeint_t number(scalar.high, scalar.low);
		return Vector(type, data_ptr_cast(&number)).GetValue(0);
	}
	case Scalar::FLOAT:
		return Value::DOUBLE(scalar.real).DefaultCastAs(type);
	case Scalar::BYTES:
		return type.id() == LogicalTypeId::BLOB ? Value::BLOB_RAW(scalar.bytes.ToString())
		                                        : Value(scalar.bytes.ToString());
	default:
		return Value(type);
	}
}

inline LogicalType ToType(const Column &column, const vector<MultiFileColumnDefinition> &children) {
	switch (column.type) {
	case DUCKDB_TYPE_DECIMAL:
		return LogicalType::DECIMAL(column.precision, column.scale);
	case DUCKDB_TYPE_LIST:
		return LogicalType::LIST(children[0].type);
	case DUCKDB_TYPE_MAP:
		return LogicalType::MAP(children[0].type, children[1].type);
	case DUCKDB_TYPE_STRUCT: {
		child_list_t<LogicalType> members;
		for (auto &child : children) {
			members.emplace_back(child.name, child.type);
		}
		return LogicalType::STRUCT(std::move(members));
	}
	default:
		return LogicalType(LogicalTypeIdFromC(column.type));
	}
}

// Reads a part of the nested default of the column at `position`, and advances `part` past its descendants.
inline Value ToNestedDefault(const RustScan *scan, size_t position, size_t &part, const LogicalType &type) {
	Scalar scalar;
	if (!cf_scan_default_part(scan, position, part++, &scalar) || scalar.kind == Scalar::NONE) {
		return Value(type);
	}
	if (!type.IsNested()) {
		return ToValue(scalar, type);
	}
	bool is_list = type.id() == LogicalTypeId::LIST;
	vector<Value> children;
	while (children.size() < scalar.low) {
		auto &child = is_list ? ListType::GetChildType(type) : StructType::GetChildType(type, children.size());
		children.push_back(ToNestedDefault(scan, position, part, child));
	}
	return is_list ? Value::LIST(ListType::GetChildType(type), std::move(children))
	               : Value::STRUCT(type, std::move(children));
}

// Returns the value that the column at `position` has in the files that lack it.
inline Value ToDefault(const RustScan *scan, size_t position, const Column &column, const LogicalType &type) {
	size_t part = 0;
	return type.IsNested() ? ToNestedDefault(scan, position, part, type) : ToValue(column.default_value, type);
}

// Reads up to `count` sibling columns, and advances `position` past their descendants.
inline vector<MultiFileColumnDefinition> ToColumns(const RustScan *scan, size_t &position, size_t count) {
	vector<MultiFileColumnDefinition> result;
	Column column;
	while (result.size() < count && cf_scan_column(scan, position++, &column)) {
		auto own_position = position - 1;
		auto children = ToColumns(scan, position, column.children);
		auto &definition = result.emplace_back(column.name.ToString(), ToType(column, children));
		definition.children = std::move(children);
		definition.identifier = Value::INTEGER(column.field_id);
		definition.default_expression =
		    make_uniq<ConstantExpression>(ToDefault(scan, own_position, column, definition.type));
	}
	return result;
}

// The present values of the moving boundaries of some top-N filters.
struct Boundaries {
	vector<Value> values;
	vector<Scalar> scalars;

	explicit Boundaries(const vector<shared_ptr<DynamicFilterData>> &filters) {
		for (auto &boundary : filters) {
			lock_guard<mutex> guard(boundary->lock);
			values.push_back(boundary->initialized ? boundary->filter->constant : Value());
		}
		std::transform(values.begin(), values.end(), std::back_inserter(scalars), ToScalar);
	}
};

// The nodes borrow from the filters that were added.
struct Filters {
	vector<FilterNode> nodes;
	// These are the moving boundaries of the TOP_N nodes, in the same order.
	vector<shared_ptr<DynamicFilterData>> boundaries;

	void Add(column_t column, const vector<LogicalType> &types, const TableFilter &filter) {
		auto node = [&](FilterNode::Kind kind, size_t children) { nodes.push_back({kind, column, children, {}}); };
		auto compare = [&](ExpressionType comparison, const Value &value) {
			bool same_type = IsVirtualColumn(column) || value.type() == types[column];
			nodes.push_back({same_type ? ToKind(comparison) : FilterNode::OTHER, column, 0, ToScalar(value)});
		};
		switch (filter.filter_type) {
		case TableFilterType::CONSTANT_COMPARISON:
			return compare(filter.Cast<ConstantFilter>().comparison_type, filter.Cast<ConstantFilter>().constant);
		case TableFilterType::IS_NULL:
			return node(FilterNode::IS_NULL, 0);
		case TableFilterType::IS_NOT_NULL:
			return node(FilterNode::IS_NOT_NULL, 0);
		case TableFilterType::CONJUNCTION_AND:
		case TableFilterType::CONJUNCTION_OR: {
			auto &children = static_cast<const ConjunctionFilter &>(filter).child_filters;
			bool is_and = filter.filter_type == TableFilterType::CONJUNCTION_AND;
			node(is_and ? FilterNode::AND : FilterNode::OR, children.size());
			for (auto &child : children) {
				Add(column, types, *child);
			}
			return;
		}
		case TableFilterType::IN_FILTER:
			node(FilterNode::IN, filter.Cast<InFilter>().values.size());
			for (auto &value : filter.Cast<InFilter>().values) {
				compare(ExpressionType::COMPARE_EQUAL, value);
			}
			return;
		case TableFilterType::EXPRESSION_FILTER:
			return Add(column, *filter.Cast<ExpressionFilter>().expr);
		case TableFilterType::OPTIONAL_FILTER:
			if (auto &child = filter.Cast<OptionalFilter>().child_filter) {
				return Add(column, types, *child);
			}
			break;
		case TableFilterType::DYNAMIC_FILTER:
			if (auto &data = filter.Cast<DynamicFilter>().filter_data) {
				lock_guard<mutex> guard(data->lock);
				boundaries.push_back(data);
				node(FilterNode::TOP_N, 1);
				return compare(data->filter->comparison_type, Value(data->filter->constant.type()));
			}
			break;
		default:
			break;
		}
		node(FilterNode::OTHER, 0);
	}

	// The only reference in the expression of a filter is its column.
	void Add(column_t column, const Expression &expression) {
		vector<const Expression *> operands;
		ExpressionIterator::EnumerateChildren(expression, [&](const Expression &child) { operands.push_back(&child); });
		auto kind = ToKind(expression.type);
		if (kind == FilterNode::AND || kind == FilterNode::OR) {
			nodes.push_back({kind, column, operands.size(), {}});
			for (auto operand : operands) {
				Add(column, *operand);
			}
			return;
		}
		auto constant = [&](const Expression *operand) {
			bool is_usable =
			    operand->type == ExpressionType::VALUE_CONSTANT && operand->return_type == operands[0]->return_type;
			return is_usable ? ToScalar(operand->Cast<BoundConstantExpression>().value) : Scalar {};
		};
		if (operands.empty() ||
		    (operands[0]->type != ExpressionType::BOUND_REF && operands[0]->type != ExpressionType::BOUND_COLUMN_REF)) {
			nodes.push_back({FilterNode::OTHER, column, 0, {}});
		} else if (expression.type == ExpressionType::COMPARE_IN) {
			nodes.push_back({FilterNode::IN, column, operands.size() - 1, {}});
			for (size_t i = 1; i < operands.size(); i++) {
				nodes.push_back({FilterNode::EQ, column, 0, constant(operands[i])});
			}
		} else {
			nodes.push_back({kind, column, 0, constant(operands.back())});
		}
	}

	static FilterNode::Kind ToKind(ExpressionType type) {
		switch (type) {
		case ExpressionType::CONJUNCTION_AND:
			return FilterNode::AND;
		case ExpressionType::CONJUNCTION_OR:
			return FilterNode::OR;
		case ExpressionType::OPERATOR_IS_NULL:
			return FilterNode::IS_NULL;
		case ExpressionType::OPERATOR_IS_NOT_NULL:
			return FilterNode::IS_NOT_NULL;
		case ExpressionType::COMPARE_EQUAL:
			return FilterNode::EQ;
		case ExpressionType::COMPARE_NOTEQUAL:
			return FilterNode::NE;
		case ExpressionType::COMPARE_LESSTHAN:
			return FilterNode::LT;
		case ExpressionType::COMPARE_LESSTHANOREQUALTO:
			return FilterNode::LE;
		case ExpressionType::COMPARE_GREATERTHAN:
			return FilterNode::GT;
		case ExpressionType::COMPARE_GREATERTHANOREQUALTO:
			return FilterNode::GE;
		default:
			return FilterNode::OTHER;
		}
	}
};

} // namespace coldfront
