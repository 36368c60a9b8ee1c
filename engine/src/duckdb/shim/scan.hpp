// The table function coldfront_scan: DuckDB's Parquet scan, with the schema, files and deleted rows that Rust supplies.
#pragma once

#include "convert.hpp"
#include "decoded.hpp"
#include "duckdb/common/multi_file/multi_file_reader.hpp"
#include "duckdb/common/multi_file/multi_file_states.hpp"
#include "duckdb/planner/expression/bound_function_expression.hpp"
#include "duckdb/planner/expression/bound_reference_expression.hpp"
#include "duckdb/planner/filter/expression_filter.hpp"
#include "file_system.hpp"
#include "former_fields.hpp"
#include "portions.hpp"
#include "short_reads.hpp"
#include "text_conversions.hpp"

namespace coldfront {

constexpr const char *SCAN_FUNCTION = "coldfront_scan";
// A virtual column that only deferral.hpp can add. It has the place of a row with deferred values, and is NULL otherwise.
constexpr column_t PLACE_COLUMN = MultiFileReader::COLUMN_IDENTIFIER_FILENAME + 100;

// Files are chosen one at a time while the scan runs, so they cannot be counted or listed in advance.
struct LazyList : MultiFileList {
	vector<OpenFileInfo> GetAllFiles() const override {
		throw NotImplementedException("coldfront_scan cannot list its files");
	}
	idx_t GetTotalFileCount() const override {
		return GetAllFiles().size();
	}
	FileExpandResult GetExpandResult() const override {
		return FileExpandResult::MULTIPLE_FILES;
	}
};

// One execution of a scan. DuckDB asks for the files in order, and holds the scan's lock while it does.
struct RunningList : LazyList {
	optional_ptr<ClientContext> context;
	Owned<RustCursor> cursor {nullptr, cf_cursor_free};
	vector<shared_ptr<DynamicFilterData>> boundaries;
	// The positions, among the scan's columns, of those that are neither read nor filtered.
	set<idx_t> omitted;

	// Omits each column that only a filter needs, if the manifests show that all rows pass that filter. For example, every
	// query of a cold tier compares the time column with the cutoff, which rarely excludes a row.
	void OmitFilterColumns(const TableFunctionInitInput &input) {
		if (!input.filters || !input.CanRemoveFilterColumns()) {
			return;
		}
		auto &outputs = input.projection_ids;
		for (auto &[position, filter] : input.filters->filters) {
			bool is_output = std::find(outputs.begin(), outputs.end(), position) != outputs.end();
			if (!is_output && cf_cursor_omit_filter_column(cursor.get(), input.column_ids[position])) {
				omitted.insert(position);
			}
		}
	}

	OpenFileInfo GetFile(idx_t index) const override {
		Boundaries current(boundaries);
		RustFile *next = nullptr;
		Invoke(context, [&](Call *call) {
			next = cf_cursor_next(call, cursor.get(), current.scalars.data(), current.scalars.size());
		});
		if (!next) {
			return OpenFileInfo();
		}
		auto info = make_shared_ptr<ScanFileInfo>();
		info->file = info->unopened = std::shared_ptr<RustFile>(next, cf_file_free);
		info->options[ScanFileInfo::MARK] = Value::BOOLEAN(true);
		OpenFileInfo file(ScanFileInfo::DIRECTORY + to_string(index));
		file.extended_info = std::move(info);
		return file;
	}
};

// A scan in a plan.
struct BoundList : LazyList {
	std::shared_ptr<RustScan> scan;
	std::shared_ptr<RustDeferral> deferral;
	vector<DeferredColumn> deferred;
	// The functions and the constants with which the query calls them, for the columns that it uses in no other way.
	map<column_t, vector<pair<string, string>>> uses;

	// Offers an execution the deferred columns that have not gained a filter from a join.
	void Defer(const TableFunctionInitInput &input, RunningList &list) const {
		vector<DeferredColumn> columns;
		std::copy_if(deferred.begin(), deferred.end(), std::back_inserter(columns), [&](auto &candidate) {
			auto is_on_it = [&](auto &filter) { return input.column_ids[filter.first] == candidate.column; };
			return std::none_of(input.filters->filters.begin(), input.filters->filters.end(), is_on_it);
		});
		if (!columns.empty()) {
			cf_cursor_defer(list.cursor.get(), deferral.get(), columns.data(), columns.size());
		}
	}
	static const RustScan *ScanOf(const MultiFileBindData &bind_data) {
		return bind_data.file_list->Cast<BoundList>().scan.get();
	}
	unique_ptr<MultiFileList> DynamicFilterPushdown(ClientContext &context, const MultiFileOptions &,
	                                                const vector<string> &, const vector<LogicalType> &types,
	                                                const vector<column_t> &columns,
	                                                TableFilterSet &table_filters) const override {
		Filters filters;
		for (auto &[position, filter] : table_filters.filters) {
			filters.Add(columns[position], types, *filter);
		}
		auto list = make_uniq<RunningList>();
		list->context = context;
		list->boundaries = filters.boundaries;
		Invoke(context, [&](Call *call) {
			list->cursor.reset(cf_scan_start(call, scan.get(), filters.nodes.data(), filters.nodes.size(),
			                                 columns.data(), columns.size()));
		});
		for (auto &[column, calls] : uses) {
			vector<Use> borrowed;
			for (auto &[function, constant] : calls) {
				borrowed.push_back({Borrow(function), Borrow(constant)});
			}
			cf_cursor_note_uses(list->cursor.get(), column, borrowed.data(), borrowed.size());
		}
		return unique_ptr<MultiFileList>(list.release());
	}
	unique_ptr<NodeStatistics> GetCardinality(ClientContext &) const override {
		return make_uniq<NodeStatistics>(cf_scan_rows(scan.get()));
	}
	unique_ptr<MultiFileList> Copy() const override {
		return make_uniq<BoundList>(*this);
	}
	OpenFileInfo GetFile(idx_t index) const override {
		return GetAllFiles()[index];
	}
};

struct DeletedRows : DeleteFilter {
	std::shared_ptr<RustFile> file;

	idx_t Filter(row_t first, idx_t count, SelectionVector &selection) override {
		selection.Initialize(STANDARD_VECTOR_SIZE);
		return cf_file_live_rows(file.get(), first, count, selection.data());
	}
};

// Lets Rust replace an error that occurred while a file was being decoded.
inline void Explain(ClientContext &context, const OpenFileInfo &info, const std::exception &exception) {
	if (auto file = ScanFileInfo::Of(info)->file.lock()) {
		auto text = StringUtil::Replace(ErrorData(exception).Message(), info.path, cf_file_url(file.get()).ToString());
		Invoke(context, [&](Call *call) { cf_file_explain(call, file.get(), Borrow(text)); });
	}
}

struct TableReader : MultiFileReader {
	shared_ptr<MultiFileList> CreateFileList(ClientContext &context, const vector<string> &names,
	                                         const FileGlobInput &) override {
		RustScan *scan = nullptr;
		Invoke(context, [&](Call *call) { scan = cf_scan_find(call, Borrow(names[0])); });
		auto list = make_shared_ptr<BoundList>();
		list->scan.reset(scan, cf_scan_free);
		return list;
	}
	bool Bind(MultiFileOptions &, MultiFileList &list, vector<LogicalType> &types, vector<string> &names,
	          MultiFileReaderBindData &bind_data) override {
		size_t position = 0;
		bind_data.schema = ToColumns(list.Cast<BoundList>().scan.get(), position, SIZE_MAX);
		bind_data.mapping = MultiFileColumnMappingMode::BY_FIELD_ID;
		MultiFileColumnDefinition::ExtractNamesAndTypes(bind_data.schema, names, types);
		return true;
	}
	unique_ptr<MultiFileReader> Copy() const override {
		return make_uniq<TableReader>();
	}

	using MultiFileReader::CreateReader;
	shared_ptr<BaseFileReader> CreateReader(ClientContext &context, GlobalTableFunctionState &state,
	                                        const OpenFileInfo &info, idx_t index,
	                                        const MultiFileBindData &bind_data) override {
		auto file = std::move(ScanFileInfo::Of(info)->unopened);
		if (cf_file_decoded_groups(file.get()) >= 0) {
			return make_shared_ptr<DecodedReader>(info, file, bind_data.reader_bind.schema);
		}
		try {
			auto reader = MultiFileReader::CreateReader(context, state, info, index, bind_data);
			for (auto &column : reader->columns) {
				AssignFieldIds(BoundList::ScanOf(bind_data), NumericLimits<int32_t>::Minimum(), column.name, column);
			}
			if (cf_file_has_deletes(file.get())) {
				auto deleted = make_uniq<DeletedRows>();
				deleted->file = file;
				reader->deletion_filter = std::move(deleted);
			}
			return reader;
		} catch (std::exception &exception) {
			Explain(context, info, exception);
			throw;
		}
	}

	// DuckDB probes Bloom filters with the escaped form of a BLOB, and so misses rows. An expression filter avoids the probe.
	ReaderInitializeType InitializeReader(MultiFileReaderData &data, const MultiFileBindData &bind_data,
	                                      const vector<MultiFileColumnDefinition> &columns,
	                                      const vector<ColumnIndex> &wanted, optional_ptr<TableFilterSet> filters,
	                                      ClientContext &context, MultiFileGlobalState &state) override {
		std::shared_ptr<RustFile> file(ScanFileInfo::Of(data.reader->file)->file);
		TextConversions conversions(file.get(), *data.reader, columns, wanted);
		auto &read = conversions.Columns();
		TableFilterSet adjusted;
		if (filters) {
			for (auto &[position, filter] : filters->filters) {
				auto column = wanted[position].GetPrimaryIndex();
				bool is_blob = !IsVirtualColumn(column) && columns[column].type.id() == LogicalTypeId::BLOB;
				if (state.file_list.Cast<RunningList>().omitted.count(position)) {
					// DuckDB does not read a column that has a constant, and nothing uses this one's value.
					data.constant_map.Add(MultiFileGlobalIndex(position), Value(read[column].type));
				} else if (!is_blob && !conversions.Has(position)) {
					adjusted.filters[position] = filter->Copy();
				} else if (filter->filter_type != TableFilterType::OPTIONAL_FILTER) {
					auto value = conversions.Apply(position, make_uniq<BoundReferenceExpression>(read[column].type, 0));
					adjusted.filters[position] = make_uniq<ExpressionFilter>(filter->ToExpression(*value));
				}
			}
		}
		auto cast = UseFormerFields(file.get(), *data.reader, read, wanted);
		auto stored = OmitDeferred(file.get(), data, columns, wanted);
		auto result = MultiFileReader::InitializeReader(data, bind_data, read, stored, &adjusted, context, state);
		if (result == ReaderInitializeType::INITIALIZED) {
			for (auto [position, former] : cast) {
				CorrectConversion(data, position, former);
			}
			for (idx_t position = 0; position < data.expressions.size(); position++) {
				data.expressions[position] = conversions.Apply(position, std::move(data.expressions[position]));
				if (stored[position].GetPrimaryIndex() != wanted[position].GetPrimaryIndex()) {
					data.expressions[position] = ToPlace(file.get(), std::move(data.expressions[position]));
				}
			}
			if (data.reader->GetReaderType() == DecodedReader::TYPE) {
				CompleteReader(data.reader->Cast<DecodedReader>(), data, state);
			}
		}
		return result;
	}

	static void CompleteReader(DecodedReader &reader, const MultiFileReaderData &data, MultiFileGlobalState &state) {
		reader.boundaries = state.file_list.Cast<RunningList>().boundaries;
		reader.is_returned.assign(reader.column_ids.size(), state.projection_ids.empty());
		for (auto position : state.projection_ids) {
			ExpressionIterator::VisitExpression<BoundReferenceExpression>(
			    *data.expressions[position], [&](auto &reference) { reader.is_returned[reference.index] = true; });
		}
	}

	// Makes the deferred columns of a file NULL. Returns the wanted columns, with the row numbers instead of the places.
	static vector<ColumnIndex> OmitDeferred(const RustFile *file, MultiFileReaderData &data,
	                                        const vector<MultiFileColumnDefinition> &columns, vector<ColumnIndex> wanted) {
		for (idx_t position = 0; position < wanted.size(); position++) {
			auto column = wanted[position].GetPrimaryIndex();
			if (column == PLACE_COLUMN && cf_file_first_place(file)) {
				wanted[position] = ColumnIndex(COLUMN_IDENTIFIER_FILE_ROW_NUMBER);
			} else if (column == PLACE_COLUMN) {
				data.constant_map.Add(MultiFileGlobalIndex(position), Value(LogicalType::BIGINT));
			} else if (!IsVirtualColumn(column) && cf_file_defers(file, columns[column].GetIdentifierFieldId())) {
				data.constant_map.Add(MultiFileGlobalIndex(position), Value(columns[column].type));
			}
		}
		return wanted;
	}

	static unique_ptr<Expression> ToPlace(const RustFile *file, unique_ptr<Expression> row_number) {
		auto add = [first = int64_t(cf_file_first_place(file))](DataChunk &input, ExpressionState &, Vector &output) {
			UnaryExecutor::Execute<int64_t, int64_t>(input.data[0], output, input.size(),
			                                         [&](int64_t row) { return first + row; });
		};
		ScalarFunction function("coldfront_place", {LogicalType::BIGINT}, LogicalType::BIGINT, add);
		vector<unique_ptr<Expression>> arguments;
		arguments.push_back(std::move(row_number));
		return make_uniq<BoundFunctionExpression>(LogicalType::BIGINT, function, std::move(arguments), nullptr);
	}

	// Gives field IDs to the columns that have none in the file.
	static void AssignFieldIds(const RustScan *scan, int32_t parent, const string &name,
	                           MultiFileColumnDefinition &column) {
		if (column.identifier.IsNull()) {
			column.identifier = Value::INTEGER(cf_scan_field_id(scan, parent, Borrow(name)));
		}
		auto id = column.GetIdentifierFieldId();
		for (auto &child : column.children) {
			if (column.type.id() == LogicalTypeId::MAP) {
				AssignFieldIds(scan, id, "key", child.children[0]);
				AssignFieldIds(scan, id, "value", child.children[1]);
			} else {
				AssignFieldIds(scan, id, column.type.id() == LogicalTypeId::LIST ? "element" : child.name, child);
			}
		}
	}

	// Supplies the file's name, and the partition values of columns that the file omits.
	void FinalizeBind(MultiFileReaderData &data, const MultiFileOptions &, const MultiFileReaderBindData &,
	                  const vector<MultiFileColumnDefinition> &columns, const vector<ColumnIndex> &wanted,
	                  ClientContext &, optional_ptr<MultiFileReaderGlobalState>) override {
		std::shared_ptr<RustFile> file(ScanFileInfo::Of(data.reader->file)->file);
		auto &stored = data.reader->columns;
		for (idx_t position = 0; position < wanted.size(); position++) {
			auto column = wanted[position].GetPrimaryIndex();
			auto set = [&](Value value) { data.constant_map.Add(MultiFileGlobalIndex(position), std::move(value)); };
			if (column == COLUMN_IDENTIFIER_FILENAME) {
				set(Value(cf_file_url(file.get()).ToString()));
			} else if (column == COLUMN_IDENTIFIER_FILE_INDEX) {
				set(Value::UBIGINT(data.reader->file_list_idx.GetIndex()));
			} else if (!IsVirtualColumn(column)) {
				auto id = columns[column].GetIdentifierFieldId();
				auto is_same = [&](auto &other) { return other.GetIdentifierFieldId() == id; };
				Scalar constant;
				if (cf_file_constant(file.get(), id, &constant) && std::none_of(stored.begin(), stored.end(), is_same)) {
					set(ToValue(constant, columns[column].type));
				}
			}
		}
	}
};

inline bool Enlarges(const Expression &expression) {
	bool enlarges = expression.GetExpressionClass() == ExpressionClass::BOUND_FUNCTION &&
	                (cf_enlarges(Borrow(expression.Cast<BoundFunctionExpression>().function.name)) ||
	                 CopiesLargeConstant(expression));
	ExpressionIterator::EnumerateChildren(expression, [&](const Expression &part) { enlarges = enlarges || Enlarges(part); });
	return enlarges;
}

// Derives coldfront_scan from parquet_scan, whose callbacks are the same in every database.
inline TableFunction ScanFunction(TableFunction function) {
	static const auto parquet_init = function.init_global;
	static const auto parquet_scan = function.function;
	function.name = SCAN_FUNCTION;
	function.get_multi_file_reader = [](const TableFunction &) -> unique_ptr<MultiFileReader> {
		return make_uniq<TableReader>();
	};
	function.init_global = [](ClientContext &context, TableFunctionInitInput &input) {
		// DuckDB calls DynamicFilterPushdown only if there is a set of filters.
		TableFilterSet no_filters;
		auto filtered = input;
		filtered.filters = input.filters ? input.filters : &no_filters;
		auto result = parquet_init(context, filtered);
		auto &state = result->Cast<MultiFileGlobalState>();
		state.filters = input.filters;
		auto &list = state.file_list.Cast<RunningList>();
		list.OmitFilterColumns(input);
		input.bind_data->Cast<MultiFileBindData>().file_list->Cast<BoundList>().Defer(filtered, list);
		auto useful = cf_cursor_threads(list.cursor.get());
		state.max_threads = MinValue(state.max_threads, useful);
		return result;
	};
	function.function = [](ClientContext &context, TableFunctionInput &input, DataChunk &output) {
		try {
			ShortRead short_read(input);
			parquet_scan(context, input, output);
		} catch (std::exception &exception) {
			Explain(context, input.local_state->Cast<MultiFileLocalState>().reader->file, exception);
			throw;
		}
	};
	// Inside the scan, a filter would be computed for a whole chunk at once.
	function.pushdown_expression = [](ClientContext &, const LogicalGet &, Expression &filter) { return !Enlarges(filter); };
	function.serialize = [](Serializer &, const optional_ptr<FunctionData>, const TableFunction &) {
		throw NotImplementedException("coldfront_scan cannot be serialized");
	};
	// These need a list of files that is known in advance.
	function.statistics = nullptr;
	function.table_scan_progress = nullptr;
	function.get_partition_stats = nullptr;
	function.get_bind_info = nullptr;
	function.dynamic_to_string = nullptr;
	function.pushdown_complex_filter = nullptr;
	function.late_materialization = false;
	return function;
}

} // namespace coldfront
