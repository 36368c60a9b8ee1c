// An optimizer pass that completes the barrier above the policies of row security, which is a sample of all rows
// (`extension/src/deparse/sources/policies.rs`).
//
// DuckDB computes a function that it takes for infallible on all entries of a dictionary, including those that only
// discarded rows use. A function that fails after all would then reveal a hidden value.
#pragma once

#include "bridge.hpp"
#include "duckdb/planner/expression/bound_function_expression.hpp"
#include "duckdb/planner/expression_iterator.hpp"
#include "duckdb/planner/logical_operator.hpp"
#include "duckdb/planner/logical_operator_visitor.hpp"

#include <algorithm>

namespace coldfront {

inline bool HasBarrier(const LogicalOperator &plan) {
	return plan.type == LogicalOperatorType::LOGICAL_SAMPLE ||
	       std::any_of(plan.children.begin(), plan.children.end(), [](auto &child) { return HasBarrier(*child); });
}

inline void MakeFallible(Expression &expression) {
	ExpressionIterator::EnumerateChildren(expression, [](Expression &child) { MakeFallible(child); });
	if (expression.GetExpressionClass() == ExpressionClass::BOUND_FUNCTION) {
		expression.Cast<BoundFunctionExpression>().function.SetFallible();
	}
}

inline void MakeFallible(LogicalOperator &plan) {
	for (auto &child : plan.children) {
		MakeFallible(*child);
	}
	LogicalOperatorVisitor::EnumerateExpressions(plan, [](unique_ptr<Expression> *found) { MakeFallible(**found); });
}

inline void CompleteBarriers(LogicalOperator &plan) {
	if (HasBarrier(plan)) {
		MakeFallible(plan);
	}
}

} // namespace coldfront
