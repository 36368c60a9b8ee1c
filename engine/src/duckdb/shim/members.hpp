// An optimizer pass that finds the text columns of a coldfront_scan that a query only passes to functions, each with a constant,
// and tells Rust those calls. If they look at some members of a JSON object, the scan may return objects without the others.
#pragma once

#include "duckdb/planner/column_binding_map.hpp"
#include "duckdb/planner/expression/bound_columnref_expression.hpp"
#include "duckdb/planner/operator/list.hpp"
#include "scan.hpp"

namespace coldfront {

class UseFinder {
public:
	void Apply(LogicalOperator &plan) {
		Visit(plan);
		UseWholly(plan);
		for (auto &source : sources) {
			if (!source.is_whole && !source.uses.empty()) {
				auto &files = source.scan->bind_data->Cast<MultiFileBindData>().file_list;
				auto list = make_shared_ptr<BoundList>(files->Cast<BoundList>());
				list->uses[source.column] = std::move(source.uses);
				files = std::move(list);
			}
		}
	}

private:
	using Type = LogicalOperatorType;
	struct Source {
		LogicalGet *scan;
		column_t column;
		vector<pair<string, string>> uses;
		bool is_whole;
	};

	// A deque keeps the addresses of its elements.
	std::deque<Source> sources;
	// The columns whose values each binding has. Above a union, there are several.
	column_binding_map_t<vector<Source *>> origins;
	// In the filter of a scan, every reference is to this column.
	Source *filtered = nullptr;

	vector<Source *> OriginsOf(const Expression &expression) {
		if (filtered && (expression.type == ExpressionType::BOUND_REF || expression.type == ExpressionType::BOUND_COLUMN_REF)) {
			return {filtered};
		}
		auto is_column = expression.type == ExpressionType::BOUND_COLUMN_REF;
		return is_column ? origins[expression.Cast<BoundColumnRefExpression>().binding] : vector<Source *>();
	}

	void UseWholly(LogicalOperator &op) {
		for (auto &binding : op.GetColumnBindings()) {
			for (auto source : origins[binding]) {
				source->is_whole = true;
			}
		}
	}

	void Visit(const Expression &expression) {
		vector<const Expression *> parts;
		ExpressionIterator::EnumerateChildren(expression, [&](const Expression &part) { parts.push_back(&part); });
		auto of_first = parts.empty() ? vector<Source *>() : OriginsOf(*parts[0]);
		if (!of_first.empty() && expression.type == ExpressionType::BOUND_FUNCTION && parts.size() == 2 &&
		    parts[1]->type == ExpressionType::VALUE_CONSTANT && parts[1]->return_type.id() == LogicalTypeId::VARCHAR) {
			auto &constant = parts[1]->Cast<BoundConstantExpression>().value;
			for (auto source : of_first) {
				source->uses.emplace_back(expression.Cast<BoundFunctionExpression>().function.name, constant.ToString());
			}
			return;
		}
		if (!of_first.empty() &&
		    (expression.type == ExpressionType::OPERATOR_IS_NULL || expression.type == ExpressionType::OPERATOR_IS_NOT_NULL)) {
			return;
		}
		for (auto source : OriginsOf(expression)) {
			source->is_whole = true;
		}
		for (auto part : parts) {
			Visit(*part);
		}
	}

	void Visit(const TableFilter &filter) {
		if (filter.filter_type == TableFilterType::EXPRESSION_FILTER) {
			Visit(*filter.Cast<ExpressionFilter>().expr);
		} else if (filter.filter_type == TableFilterType::CONJUNCTION_AND) {
			for (auto &child : filter.Cast<ConjunctionAndFilter>().child_filters) {
				Visit(*child);
			}
		} else if (filter.filter_type != TableFilterType::IS_NULL && filter.filter_type != TableFilterType::IS_NOT_NULL) {
			filtered->is_whole = true;
		}
	}

	void AddSources(LogicalGet &get) {
		map<column_t, Source *> own;
		for (idx_t position = 0; position < get.GetColumnIds().size(); position++) {
			auto &index = get.GetColumnIds()[position];
			if (!index.IsVirtualColumn() && get.returned_types[index.GetPrimaryIndex()].id() == LogicalTypeId::VARCHAR) {
				auto &source = own[index.GetPrimaryIndex()];
				source = source ? source : &sources.emplace_back(Source {&get, index.GetPrimaryIndex(), {}, false});
				origins[ColumnBinding(get.table_index, position)] = {source};
			}
		}
		for (auto &[column, filter] : get.table_filters.filters) {
			if ((filtered = own[column])) {
				Visit(*filter);
			}
		}
		filtered = nullptr;
	}

	// Whether an operator needs only the columns that its expressions name.
	static bool Passes(LogicalOperator &op) {
		switch (op.type) {
		case Type::LOGICAL_PROJECTION:
		case Type::LOGICAL_FILTER:
		case Type::LOGICAL_AGGREGATE_AND_GROUP_BY:
		case Type::LOGICAL_COMPARISON_JOIN:
		case Type::LOGICAL_CROSS_PRODUCT:
		case Type::LOGICAL_ORDER_BY:
		case Type::LOGICAL_TOP_N:
		case Type::LOGICAL_LIMIT:
		case Type::LOGICAL_WINDOW:
			return true;
		case Type::LOGICAL_UNION:
			return op.Cast<LogicalSetOperation>().setop_all;
		default:
			return false;
		}
	}

	void Visit(LogicalOperator &op) {
		for (auto &child : op.children) {
			Visit(*child);
			if (!Passes(op)) {
				UseWholly(*child);
			}
		}
		if (op.type == Type::LOGICAL_GET && op.Cast<LogicalGet>().function.name == SCAN_FUNCTION) {
			return AddSources(op.Cast<LogicalGet>());
		}
		if (sources.empty()) {
			return;
		}
		if (op.type == Type::LOGICAL_PROJECTION) {
			auto outputs = op.GetColumnBindings();
			for (idx_t i = 0; i < outputs.size(); i++) {
				auto passed = OriginsOf(*op.expressions[i]);
				passed.empty() ? Visit(*op.expressions[i]) : void(origins[outputs[i]] = std::move(passed));
			}
			return;
		}
		for (idx_t branch = 0; op.type == Type::LOGICAL_UNION && branch < op.children.size(); branch++) {
			auto outputs = op.GetColumnBindings(), inputs = op.children[branch]->GetColumnBindings();
			for (idx_t i = 0; i < outputs.size(); i++) {
				auto passed = origins[inputs[i]];
				auto &all = origins[outputs[i]];
				all.insert(all.end(), passed.begin(), passed.end());
			}
		}
		LogicalOperatorVisitor::EnumerateExpressions(op, [&](unique_ptr<Expression> *expression) { Visit(**expression); });
	}
};

} // namespace coldfront
