// An optimizer pass that finds the columns of a coldfront_scan that a limit or a filter only passes on, and offers them to
// Rust. The scan may then return NULL for them, with the place of the row, and fetch.hpp fills them in above that operator.
//
// DuckDB's own late materialization cannot do that. It scans again for the same file numbers, which differ between two of
// our scans, and its reader unpacks all pages that precede a row.
#pragma once

#include "duckdb/optimizer/optimizer.hpp"
#include "duckdb/planner/binder.hpp"
#include "duckdb/planner/column_binding_map.hpp"
#include "duckdb/planner/expression/bound_cast_expression.hpp"
#include "duckdb/planner/expression/bound_columnref_expression.hpp"
#include "duckdb/planner/operator/list.hpp"
#include "fetch.hpp"
#include "scan.hpp"

namespace coldfront {

// Returns the operand of an expression that makes the text of a UUID or of a list, or null.
inline const Expression *PrintedOperand(const Expression &expression) {
	if (expression.GetExpressionClass() == ExpressionClass::BOUND_FUNCTION) {
		auto &call = expression.Cast<BoundFunctionExpression>();
		return call.function.name == "coldfront_nested_text" ? call.children[0].get() : nullptr;
	}
	if (expression.GetExpressionClass() != ExpressionClass::BOUND_CAST || expression.return_type != LogicalType::VARCHAR) {
		return nullptr;
	}
	auto operand = expression.Cast<BoundCastExpression>().child.get();
	return operand->return_type.id() == LogicalTypeId::UUID ? operand : nullptr;
}

// Returns the column that an expression returns as it is or as text, or null.
inline const ColumnBinding *PassedColumn(const Expression &expression) {
	auto printed = PrintedOperand(expression);
	auto &value = printed ? *printed : expression;
	return value.type == ExpressionType::BOUND_COLUMN_REF ? &value.Cast<BoundColumnRefExpression>().binding : nullptr;
}

// Describes the operator if it may leave few rows. A projection counts if it must be below the fetch to make text of a list.
inline bool Reduces(LogicalOperator &op, Reduction &reduction) {
	using Type = LogicalOperatorType;
	switch (op.type) {
	case Type::LOGICAL_TOP_N:
		reduction = {op.Cast<LogicalTopN>().limit, true, false};
		return reduction.limit > 0;
	case Type::LOGICAL_LIMIT: {
		auto &limit = op.Cast<LogicalLimit>().limit_val;
		auto input = op.children[0].get();
		while (input->type == Type::LOGICAL_PROJECTION) {
			input = input->children[0].get();
		}
		auto rows = limit.Type() == LimitNodeType::CONSTANT_VALUE ? limit.GetConstantValue() : 0;
		reduction = {rows, input->type == Type::LOGICAL_ORDER_BY, false};
		return rows > 0;
	}
	case Type::LOGICAL_PROJECTION: {
		auto &list = op.expressions;
		auto is_plain = [](auto &it) { return PassedColumn(*it) || it->IsScalar(); };
		auto prints_list = [](auto &it) { return PrintedOperand(*it) && PrintedOperand(*it)->return_type.IsNested(); };
		reduction = {0, false, op.children[0]->type == Type::LOGICAL_FILTER};
		return std::any_of(list.begin(), list.end(), prints_list) && std::all_of(list.begin(), list.end(), is_plain);
	}
	default:
		reduction = {0, false, op.type == Type::LOGICAL_FILTER};
		return op.type == Type::LOGICAL_FILTER || op.type == Type::LOGICAL_GET;
	}
}

inline idx_t IndexOf(const vector<ColumnBinding> &bindings, const ColumnBinding &wanted) {
	return std::find(bindings.begin(), bindings.end(), wanted) - bindings.begin();
}

// Defers columns of the scans below one operator.
class Deferrer {
public:
	Deferrer(Binder &binder, Reduction reduction) : binder(binder), reduction(reduction) {
	}

	// The plan keeps its columns and their bindings.
	void Apply(unique_ptr<LogicalOperator> &plan) {
		vector<LogicalOperator *> path;
		FindScans(*plan, path);
		for (auto &[place, scans] : CarryPlaces(*plan)) {
			auto fetch = make_uniq<LogicalFetch>();
			fetch->place_column = IndexOf(plan->GetColumnBindings(), place);
			fetch->deferral.reset(cf_scan_deferral(ScanOf(*scans[0]), reduction), cf_deferral_free);
			fetch->children.push_back(std::move(plan));
			for (auto scan : scans) {
				Connect(*scan, *fetch);
			}
			plan = std::move(fetch);
		}
	}

private:
	using Type = LogicalOperatorType;
	// What some bindings return of a scan's columns. Their outputs are not known yet.
	using Columns = column_binding_map_t<DeferredColumn>;
	// The branches of a union share a column of places, and each side of a join has its own.
	struct Places {
		ColumnBinding binding;
		vector<LogicalGet *> scans;
	};

	Binder &binder;
	Reduction reduction;
	map<LogicalOperator *, Columns> deferred;
	// The operators from the root down to those scans.
	set<LogicalOperator *> carriers;

	static const RustScan *ScanOf(LogicalGet &get) {
		return BoundList::ScanOf(get.bind_data->Cast<MultiFileBindData>());
	}

	// Whether an operator needs only the columns that its expressions name. Without a limit, it must also keep the order of
	// the rows, or each page might be unpacked many times.
	bool Passes(LogicalOperator &op) const {
		switch (op.type) {
		case Type::LOGICAL_FILTER:
		case Type::LOGICAL_PROJECTION:
		case Type::LOGICAL_SAMPLE:
			return true;
		case Type::LOGICAL_COMPARISON_JOIN:
			// A long IN list becomes such a join.
			return reduction.limit || (op.Cast<LogicalJoin>().join_type == JoinType::MARK &&
			                           op.children[1]->type == Type::LOGICAL_CHUNK_GET);
		case Type::LOGICAL_UNION:
			return reduction.limit && op.Cast<LogicalSetOperation>().setop_all;
		case Type::LOGICAL_ORDER_BY:
		case Type::LOGICAL_WINDOW:
		case Type::LOGICAL_CROSS_PRODUCT:
			return reduction.limit;
		default:
			return false;
		}
	}

	void FindScans(LogicalOperator &op, vector<LogicalOperator *> &path) {
		path.push_back(&op);
		if (op.type == Type::LOGICAL_GET) {
			if (auto columns = DeferrableColumns(op.Cast<LogicalGet>(), path); !columns.empty()) {
				deferred[&op] = std::move(columns);
				carriers.insert(path.begin(), path.end());
			}
		} else if (path.size() == 1 || Passes(op)) {
			for (auto &child : op.children) {
				FindScans(*child, path);
			}
		}
		path.pop_back();
	}

	// Returns the outputs of the root that are columns of the scan which nothing on the path uses.
	Columns DeferrableColumns(LogicalGet &get, const vector<LogicalOperator *> &path) const {
		bool is_reduced = reduction.limit || reduction.has_filter || !get.table_filters.filters.empty() || get.dynamic_filters;
		if (get.function.name != SCAN_FUNCTION || !is_reduced || get.virtual_columns.count(PLACE_COLUMN)) {
			return {};
		}
		auto &schema = get.bind_data->Cast<MultiFileBindData>().reader_bind.schema;
		Columns columns, outputs;
		set<column_t> used;
		for (idx_t position = 0; position < get.GetColumnIds().size(); position++) {
			auto &index = get.GetColumnIds()[position];
			if (index.IsVirtualColumn()) {
				continue;
			}
			auto column = index.GetPrimaryIndex();
			columns[ColumnBinding(get.table_index, position)] = {column, 0, false};
			if (index.HasChildren() || get.GetColumnType(index) != schema[column].type ||
			    get.table_filters.filters.count(column)) {
				used.insert(column);
			}
		}
		for (idx_t level = path.size() - 1; level > 0; level--) {
			columns = Follow(*path[level - 1], *path[level], std::move(columns), used);
		}
		auto bindings = path[0]->GetColumnBindings();
		// The scan makes a whole column NULL, so it must keep one that the fetch cannot fill in for every output.
		for (auto &binding : bindings) {
			auto found = columns.find(binding);
			if (found != columns.end() && !cf_scan_can_defer(ScanOf(get), found->second, reduction)) {
				used.insert(found->second.column);
			}
		}
		for (auto &binding : bindings) {
			if (auto found = columns.find(binding); found != columns.end() && !used.count(found->second.column)) {
				outputs.insert(*found);
			}
		}
		return outputs;
	}

	// Returns the bindings that the columns of a child have above its parent, and notes those that the parent uses.
	static Columns Follow(LogicalOperator &parent, LogicalOperator &child, Columns columns, set<column_t> &used) {
		auto use = [&](unique_ptr<Expression> *expression) {
			ExpressionIterator::VisitExpression<BoundColumnRefExpression>(**expression, [&](auto &reference) {
				if (auto found = columns.find(reference.binding); found != columns.end()) {
					used.insert(found->second.column);
				}
			});
		};
		Columns above;
		auto outputs = parent.GetColumnBindings();
		if (parent.type == Type::LOGICAL_UNION) {
			auto inputs = child.GetColumnBindings();
			for (idx_t i = 0; i < outputs.size(); i++) {
				if (auto found = columns.find(inputs[i]); found != columns.end()) {
					above[outputs[i]] = found->second;
				}
			}
		} else if (parent.type == Type::LOGICAL_PROJECTION) {
			for (idx_t i = 0; i < outputs.size(); i++) {
				auto passed = PassedColumn(*parent.expressions[i]);
				auto found = passed ? columns.find(*passed) : columns.end();
				bool prints = PrintedOperand(*parent.expressions[i]);
				if (found == columns.end() || (prints && found->second.is_text)) {
					use(&parent.expressions[i]);
				} else {
					above[outputs[i]] = {found->second.column, 0, prints || found->second.is_text};
				}
			}
		} else {
			LogicalOperatorVisitor::EnumerateExpressions(parent, use);
			return columns;
		}
		return above;
	}

	// Makes an operator return the places of the rows of its scans too.
	vector<Places> CarryPlaces(LogicalOperator &op) {
		if (!carriers.count(&op)) {
			return {};
		}
		if (op.type == Type::LOGICAL_GET) {
			return {AddPlaces(op.Cast<LogicalGet>())};
		}
		if (op.type == Type::LOGICAL_UNION) {
			return CarryThroughUnion(op.Cast<LogicalSetOperation>());
		}
		vector<Places> all;
		for (idx_t i = 0; i < op.children.size(); i++) {
			auto before = op.children[i]->GetColumnBindings();
			auto carried = CarryPlaces(*op.children[i]);
			if (auto map = ProjectionMap(op, i); map && !map->empty()) {
				auto after = op.children[i]->GetColumnBindings();
				for (auto &position : *map) {
					position = IndexOf(after, before[position]);
				}
				for (auto &places : carried) {
					map->push_back(IndexOf(after, places.binding));
				}
			}
			all.insert(all.end(), carried.begin(), carried.end());
		}
		for (idx_t i = 0; op.type == Type::LOGICAL_PROJECTION && i < all.size(); i++) {
			op.expressions.push_back(make_uniq<BoundColumnRefExpression>(LogicalType::BIGINT, all[i].binding));
			all[i].binding = op.GetColumnBindings().back();
		}
		return all;
	}

	static Places AddPlaces(LogicalGet &get) {
		TableColumn column("coldfront_place", LogicalType::BIGINT);
		get.virtual_columns.emplace(PLACE_COLUMN, column);
		get.bind_data->Cast<MultiFileBindData>().virtual_columns.emplace(PLACE_COLUMN, column);
		auto position = get.GetColumnIds().size();
		get.AddColumnId(PLACE_COLUMN);
		if (!get.projection_ids.empty()) {
			get.projection_ids.push_back(position);
		}
		return {ColumnBinding(get.table_index, position), {&get}};
	}

	// Returns the positions of the child's columns that an operator returns. An empty list stands for all.
	static vector<idx_t> *ProjectionMap(LogicalOperator &op, idx_t child) {
		switch (op.type) {
		case Type::LOGICAL_FILTER:
			return &op.Cast<LogicalFilter>().projection_map;
		case Type::LOGICAL_ORDER_BY:
			return &op.Cast<LogicalOrder>().projection_map;
		case Type::LOGICAL_COMPARISON_JOIN:
			return child == 0 ? &op.Cast<LogicalJoin>().left_projection_map : &op.Cast<LogicalJoin>().right_projection_map;
		default:
			return nullptr;
		}
	}

	// A union matches columns by their positions, so each branch gets a projection that ends with the places.
	vector<Places> CarryThroughUnion(LogicalSetOperation &op) {
		vector<Places> all;
		for (auto &child : op.children) {
			child->ResolveOperatorTypes();
			auto bindings = child->GetColumnBindings();
			vector<unique_ptr<Expression>> list;
			for (idx_t i = 0; i < op.column_count; i++) {
				list.push_back(make_uniq<BoundColumnRefExpression>(child->types[i], bindings[i]));
			}
			for (auto &[binding, scans] : CarryPlaces(*child)) {
				auto shared = list.size() - op.column_count;
				if (shared == all.size()) {
					all.push_back({ColumnBinding(op.table_index, list.size()), {}});
				}
				all[shared].scans.insert(all[shared].scans.end(), scans.begin(), scans.end());
				list.push_back(make_uniq<BoundColumnRefExpression>(LogicalType::BIGINT, binding));
			}
			auto projection = make_uniq<LogicalProjection>(binder.GenerateTableIndex(), std::move(list));
			projection->children.push_back(std::move(child));
			child = std::move(projection);
		}
		op.column_count += all.size();
		for (auto &child : op.children) {
			while (child->expressions.size() < op.column_count) {
				child->expressions.push_back(make_uniq<BoundConstantExpression>(Value(LogicalType::BIGINT)));
			}
		}
		return all;
	}

	// Tells a scan which outputs of the fetch its columns are.
	void Connect(LogicalGet &get, LogicalFetch &fetch) {
		auto &files = get.bind_data->Cast<MultiFileBindData>().file_list;
		auto list = make_shared_ptr<BoundList>(files->Cast<BoundList>());
		auto &columns = deferred.at(&get);
		auto outputs = fetch.GetColumnBindings();
		for (idx_t output = 0; output < outputs.size(); output++) {
			if (auto found = columns.find(outputs[output]); found != columns.end()) {
				list->deferred.push_back({found->second.column, output, found->second.is_text});
			}
		}
		list->deferral = fetch.deferral;
		files = std::move(list);
	}
};

// The outermost operator that can defer columns of a scan does.
inline void DeferColumns(Binder &binder, unique_ptr<LogicalOperator> &plan) {
	auto &op = *plan;
	if (Reduction reduction; Reduces(op, reduction)) {
		Deferrer(binder, reduction).Apply(plan);
	}
	for (auto &child : op.children) {
		DeferColumns(binder, child);
	}
}

} // namespace coldfront
