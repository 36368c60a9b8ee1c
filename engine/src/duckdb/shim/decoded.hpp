// A reader that takes the columns of a file from Rust's cache instead of decoding them. See ../decoded/selection.rs.
#pragma once

#include "convert.hpp"
#include "duckdb/common/multi_file/base_file_reader.hpp"
#include "duckdb/parallel/async_result.hpp"
#include "duckdb/planner/table_filter_state.hpp"
#include "duckdb/storage/table/column_segment.hpp"

namespace coldfront {

// Keeps a column in memory for as long as a vector points into it.
struct ColumnBuffer : VectorBuffer {
	Owned<RustColumn> column;

	explicit ColumnBuffer(RustColumn *column) : VectorBuffer(VectorBufferType::OPAQUE_BUFFER), column(column, cf_column_free) {
	}
};

// One output of the reader within one row group.
struct DecodedOutput {
	// This is negative for the row number.
	ptrdiff_t column;
	RawCells cells {};
	buffer_ptr<ColumnBuffer> memory;
	buffer_ptr<VectorChildBuffer> dictionary;
	// These are null if no filter is left to apply to the rows.
	const TableFilter *filter = nullptr;
	unique_ptr<TableFilterState> filter_state;

	void Open(RustSelection *selection, const LogicalType &type) {
		memory = make_buffer<ColumnBuffer>(cf_selection_column(selection, column));
		cells = cf_column_cells(memory->column.get());
		if (!cells.has_dictionary) {
			return;
		}
		Vector entries(type, const_cast<data_ptr_t>(cells.values));
		if (cells.validity) {
			auto &validity = FlatVector::Validity(entries);
			validity.Initialize(cells.count);
			memcpy(validity.GetData(), cells.validity, (cells.count + 7) / 8);
		}
		if (type.InternalType() == PhysicalType::VARCHAR) {
			StringVector::AddBuffer(entries, memory);
		} else {
			entries.SetAuxiliary(memory);
		}
		dictionary = make_buffer<VectorChildBuffer>(std::move(entries));
		dictionary->size = cells.count;
		dictionary->id = "cf" + to_string(cells.number);
	}

	// Narrows `rows`, and returns how many remain.
	idx_t Filter(Vector &values, idx_t count, SelectionVector &rows, idx_t remaining) {
		UnifiedVectorFormat format;
		values.ToUnifiedFormat(count, format);
		ColumnSegment::FilterSelection(rows, values, format, *filter, *filter_state, count, remaining);
		return remaining;
	}

	// An entry for which the filter fails may belong to no row that reaches it. The rows are then filtered one by one.
	void FilterDictionary(ClientContext &context, RustSelection *selection) {
		auto passes = make_unsafe_uniq_array<bool>(cells.count);
		try {
			for (idx_t first = 0; first < cells.count; first += STANDARD_VECTOR_SIZE) {
				auto count = MinValue<idx_t>(STANDARD_VECTOR_SIZE, cells.count - first);
				Vector some(dictionary->data, first, first + count);
				SelectionVector rows;
				for (idx_t at = Filter(some, count, rows, count); at-- > 0;) {
					passes[first + rows.get_index(at)] = true;
				}
			}
		} catch (std::exception &) {
			filter_state = TableFilterState::Initialize(context, *filter);
			return;
		}
		cf_selection_restrict(selection, column, passes.get());
		filter = nullptr;
	}

	void Read(RustSelection *selection, idx_t count, Vector &output) {
		if (column < 0) {
			return cf_selection_positions(selection, FlatVector::GetData<int64_t>(output));
		}
		if (cf_selection_shows_codes(selection, column)) {
			SelectionVector codes(count);
			cf_selection_codes(selection, column, codes.data());
			return output.Dictionary(dictionary, codes);
		}
		auto &validity = FlatVector::Validity(output);
		if (cells.validity) {
			validity.Initialize(STANDARD_VECTOR_SIZE);
		}
		auto type = output.GetType().InternalType();
		if (!cf_selection_values(selection, column, output.GetData(), GetTypeIdSize(type), validity.GetData())) {
			throw InternalException("a decoded column does not have the width of its type");
		}
		if (type == PhysicalType::VARCHAR) {
			StringVector::AddBuffer(output, memory);
		}
	}
};

class DecodedReader : public BaseFileReader {
public:
	DecodedReader(const OpenFileInfo &info, std::shared_ptr<RustFile> file_p, const vector<MultiFileColumnDefinition> &schema)
	    : BaseFileReader(info), rust(std::move(file_p)) {
		for (auto &definition : schema) {
			if (auto column = cf_file_decoded_column(rust.get(), definition.GetIdentifierFieldId()); column >= 0) {
				columns.push_back(definition);
				sources.push_back(column);
			}
		}
	}

	static constexpr const char *TYPE = "coldfront";
	vector<shared_ptr<DynamicFilterData>> boundaries;
	// Whether the scan returns each of the reader's columns, or only filters by it.
	vector<bool> is_returned;

	string GetReaderType() const override {
		return TYPE;
	}
	// The row number is the only virtual column that is not constant.
	void AddVirtualColumn(column_t) override {
		sources.push_back(-1);
	}

	bool TryInitializeScan(ClientContext &, GlobalTableFunctionState &, LocalTableFunctionState &thread) override {
		if (next_group >= cf_file_decoded_groups(rust.get())) {
			return false;
		}
		GroupOf(thread).number = next_group++;
		return true;
	}

	void PrepareScan(ClientContext &context, GlobalTableFunctionState &, LocalTableFunctionState &thread) override {
		if (!expression_map.empty()) {
			throw InternalException("a decoded column does not have the type of its table");
		}
		auto &group = GroupOf(thread);
		// A task that has ended early leaves its outputs, and the state of a later one may have the same address.
		group.outputs.clear();
		Boundaries current(boundaries);
		Invoke(context, [&](Call *call) {
			group.selection.reset(
			    cf_file_select(call, rust.get(), group.number, current.scalars.data(), current.scalars.size()));
		});
		for (idx_t at = 0; group.selection && at < column_ids.size(); at++) {
			auto stored = column_ids[MultiFileLocalIndex(at)].GetId();
			auto &output = group.outputs.emplace_back();
			if ((output.column = sources[stored]) >= 0) {
				output.Open(group.selection.get(), columns[stored].type);
			}
			if (filters && filters->filters.count(at)) {
				output.filter = filters->filters.at(at).get();
				output.filter_state = TableFilterState::Initialize(context, *output.filter);
			}
			if (output.filter && output.dictionary) {
				output.FilterDictionary(context, group.selection.get());
			}
		}
	}

	AsyncResult Scan(ClientContext &, GlobalTableFunctionState &, LocalTableFunctionState &thread, DataChunk &chunk) override {
		auto &group = GroupOf(thread);
		auto selection = group.selection.get();
		idx_t count = selection ? cf_selection_advance(selection) : 0, remaining = count;
		if (count == 0) {
			group.outputs.clear();
			group.selection.reset();
			return SourceResultType::FINISHED;
		}
		auto is_tested = [&](const DecodedOutput &it) {
			return it.filter && (it.column < 0 || !cf_selection_has_passed(selection, it.column));
		};
		SelectionVector rows;
		for (idx_t at = 0; remaining > 0 && at < group.outputs.size(); at++) {
			if (auto &output = group.outputs[at]; is_tested(output)) {
				output.Read(selection, count, chunk.data[at]);
				remaining = output.Filter(chunk.data[at], count, rows, remaining);
			}
		}
		for (idx_t at = 0; remaining > 0 && at < group.outputs.size(); at++) {
			if (auto &output = group.outputs[at]; !is_tested(output) && is_returned[at]) {
				output.Read(selection, count, chunk.data[at]);
			}
			if (remaining < count && is_returned[at]) {
				chunk.data[at].Slice(rows, remaining);
			}
		}
		chunk.SetCardinality(remaining);
		return SourceResultType::HAVE_MORE_OUTPUT;
	}

private:
	struct Group {
		size_t number = 0;
		Owned<RustSelection> selection {nullptr, cf_selection_free};
		vector<DecodedOutput> outputs;
	};

	// The state that DuckDB gives each thread belongs to its own reader, so it only serves as a key.
	Group &GroupOf(LocalTableFunctionState &thread) {
		lock_guard<mutex> guard(lock);
		return groups[&thread];
	}

	std::shared_ptr<RustFile> rust;
	// For each of the columns, its position among those of Rust.
	vector<ptrdiff_t> sources;
	ptrdiff_t next_group = 0;
	mutex lock;
	map<LocalTableFunctionState *, Group> groups;
};

} // namespace coldfront
