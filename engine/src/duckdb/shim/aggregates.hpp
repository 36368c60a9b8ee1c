// An optimizer pass that offers Rust the ungrouped aggregates over a coldfront_scan, to be answered from metadata.
#pragma once

#include "duckdb/planner/expression/bound_aggregate_expression.hpp"
#include "duckdb/planner/expression/bound_columnref_expression.hpp"
#include "duckdb/planner/expression/bound_constant_expression.hpp"
#include "duckdb/planner/operator/logical_aggregate.hpp"
#include "duckdb/planner/operator/logical_dummy_scan.hpp"
#include "duckdb/planner/operator/logical_get.hpp"
#include "duckdb/planner/operator/logical_projection.hpp"
#include "scan.hpp"

namespace coldfront {

// Follows an expression down through projections. Returns the scan's column if the expression is just that column.
inline optional_idx SourceColumn(Expression &expression, LogicalOperator &input) {
	if (expression.type != ExpressionType::BOUND_COLUMN_REF) {
		return optional_idx();
	}
	if (input.type == LogicalOperatorType::LOGICAL_FILTER) {
		return SourceColumn(expression, *input.children[0]);
	}
	auto position = expression.Cast<BoundColumnRefExpression>().binding.column_index;
	if (input.type == LogicalOperatorType::LOGICAL_PROJECTION) {
		return SourceColumn(*input.expressions[position], *input.children[0]);
	}
	auto &column = input.Cast<LogicalGet>().GetColumnIds()[position];
	return column.IsVirtualColumn() ? optional_idx() : column.GetPrimaryIndex();
}

// Adds the conditions of a filter directly above a scan. Returns false unless each of them uses exactly one column.
inline bool AddConditions(Filters &filters, LogicalOperator &filter) {
	for (auto &condition : filter.expressions) {
		set<idx_t> columns;
		ExpressionIterator::EnumerateExpression(condition, [&](Expression &part) {
			if (part.type == ExpressionType::BOUND_COLUMN_REF) {
				auto column = SourceColumn(part, filter);
				columns.insert(column.IsValid() ? column.GetIndex() : DConstants::INVALID_INDEX);
			}
		});
		if (columns.size() != 1 || *columns.begin() == DConstants::INVALID_INDEX) {
			return false;
		}
		filters.Add(*columns.begin(), *condition);
	}
	return true;
}

// Returns an operator with the aggregates' constant results, or null.
inline unique_ptr<LogicalOperator> FromMetadata(ClientContext &context, LogicalAggregate &node) {
	auto input = node.children[0].get();
	while (input->type == LogicalOperatorType::LOGICAL_PROJECTION) {
		input = input->children[0].get();
	}
	// DuckDB keeps OR and IN above the scan.
	auto residual = input->type == LogicalOperatorType::LOGICAL_FILTER ? input : nullptr;
	input = residual ? residual->children[0].get() : input;
	if (!node.groups.empty() || node.grouping_sets.size() > 1 || input->type != LogicalOperatorType::LOGICAL_GET) {
		return nullptr;
	}
	auto &get = input->Cast<LogicalGet>();
	if (get.function.name != SCAN_FUNCTION || get.extra_info.sample_options) {
		return nullptr;
	}
	vector<Aggregate> aggregates;
	for (auto &expression : node.expressions) {
		auto &call = expression->Cast<BoundAggregateExpression>();
		auto column = call.children.size() == 1 ? SourceColumn(*call.children[0], *node.children[0]) : optional_idx();
		if (call.filter || call.IsDistinct() || (!call.children.empty() && !column.IsValid())) {
			return nullptr;
		}
		aggregates.push_back(
		    {Borrow(call.function.name), column.IsValid() ? column.GetIndex() : DConstants::INVALID_INDEX, {}});
	}
	auto &bind_data = get.bind_data->Cast<MultiFileBindData>();
	Filters filters;
	for (auto &[column, filter] : get.table_filters.filters) {
		filters.Add(column, bind_data.types, *filter);
	}
	if (residual && !AddConditions(filters, *residual)) {
		return nullptr;
	}
	bool is_known = false;
	Invoke(context, [&](Call *call) {
		is_known = cf_scan_aggregate(call, BoundList::ScanOf(bind_data), filters.nodes.data(), filters.nodes.size(),
		                             aggregates.data(), aggregates.size());
	});
	if (!is_known) {
		return nullptr;
	}
	vector<unique_ptr<Expression>> results;
	for (idx_t i = 0; i < aggregates.size(); i++) {
		auto value = ToValue(aggregates[i].result, node.expressions[i]->return_type);
		results.push_back(make_uniq<BoundConstantExpression>(std::move(value)));
	}
	auto projection = make_uniq_base<LogicalOperator, LogicalProjection>(node.aggregate_index, std::move(results));
	projection->children.push_back(make_uniq<LogicalDummyScan>(node.group_index));
	return projection;
}

// If an operator such as count(*) uses no column of its scan, DuckDB lets the scan return the columns of its filters. This
// gives the scan a constant to return instead, so that RunningList::OmitFilterColumns can tell that they are not used.
inline void HideFilterColumns(LogicalOperator &parent) {
	bool replaces_columns = parent.type == LogicalOperatorType::LOGICAL_AGGREGATE_AND_GROUP_BY ||
	                        parent.type == LogicalOperatorType::LOGICAL_PROJECTION;
	if (!replaces_columns || parent.children[0]->type != LogicalOperatorType::LOGICAL_GET) {
		return;
	}
	auto &get = parent.children[0]->Cast<LogicalGet>();
	if (get.function.name != SCAN_FUNCTION || get.table_filters.filters.empty() || !get.projection_ids.empty()) {
		return;
	}
	bool uses_column = false;
	LogicalOperatorVisitor::EnumerateExpressions(parent, [&](unique_ptr<Expression> *expression) {
		ExpressionIterator::EnumerateExpression(
		    *expression, [&](Expression &part) { uses_column |= part.type == ExpressionType::BOUND_COLUMN_REF; });
	});
	if (!uses_column) {
		get.projection_ids.push_back(get.GetColumnIds().size());
		get.AddColumnId(COLUMN_IDENTIFIER_EMPTY);
	}
}

inline void ReplaceAggregates(ClientContext &context, unique_ptr<LogicalOperator> &plan) {
	for (auto &child : plan->children) {
		ReplaceAggregates(context, child);
	}
	if (plan->type == LogicalOperatorType::LOGICAL_AGGREGATE_AND_GROUP_BY) {
		if (auto constants = FromMetadata(context, plan->Cast<LogicalAggregate>())) {
			plan = std::move(constants);
		}
	}
	HideFilterColumns(*plan);
}

} // namespace coldfront
