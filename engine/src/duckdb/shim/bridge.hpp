// The types and functions that cross between C++ and Rust. The Rust side is in ../bridge.
#pragma once

#include "duckdb.hpp"
#include "duckdb/main/client_context_state.hpp"

namespace coldfront {
using namespace duckdb;

// Borrowed bytes.
struct Text {
	const char *data;
	size_t size;

	string ToString() const {
		return string(data, size);
	}
};

inline Text Borrow(const string &text) {
	return {text.data(), text.size()};
}

// A value in the physical representation of its DuckDB type.
struct Scalar {
	enum : uint8_t { NONE, INTEGER, FLOAT, BYTES } kind;
	uint64_t low;
	int64_t high;
	double real;
	Text bytes;
};

// One node of a schema, which is listed in preorder.
struct Column {
	Text name;
	int32_t field_id;
	duckdb_type type;
	uint8_t precision;
	uint8_t scale;
	size_t children;
	Scalar default_value;
};

// One node of a filter, which is listed in preorder.
struct FilterNode {
	enum Kind : uint8_t { OTHER, EQ, NE, LT, LE, GT, GE, IS_NULL, IS_NOT_NULL, AND, OR, IN, TOP_N } kind;
	column_t column;
	size_t children;
	Scalar value;
};

struct Aggregate {
	Text function;
	// This is INVALID_INDEX if the function has no argument.
	column_t column;
	Scalar result;
};

// What lies between some scans and the operator that fetches their deferred columns.
struct Reduction {
	// This is zero if there are only filters.
	idx_t limit;
	bool is_sorted;
	// Some filter is applied outside the scan.
	bool has_filter;
};

struct DeferredColumn {
	column_t column;
	idx_t output;
	bool is_text;
};

struct FetchedValue {
	idx_t output;
	idx_t row;
	Text bytes;
};

// The values of a decoded column, or the entries of its dictionary.
struct RawCells {
	uint64_t number;
	const_data_ptr_t values;
	size_t count;
	// This is null if no value is NULL.
	const_data_ptr_t validity;
	bool has_dictionary;
};

// A call of a function with a column and a constant.
struct Use {
	Text function;
	Text constant;
};

// Identifies the statement on whose behalf Rust is called, and receives Rust's error.
struct Call {
	const atomic<bool> *interrupted;
	connection_t connection;
	string *error;
};

// What Rust remembers about the wide rows of one operator.
struct Growth {
	uint64_t first_process_bytes;
	uint64_t unchecked_bytes;
};

enum class Route : uint8_t { DUCKDB, RUST, OBSERVED, RUST_UNLESS_SECRET };

struct RustFileSystem;
struct RustReader;
struct RustWriter;
struct RustScan;
struct RustCursor;
struct RustFile;
struct RustConversions;
struct RustDeferral;
struct RustFetched;
struct RustSelection;
struct RustColumn;
struct RustCollator;

extern "C" {
Route cf_fs_route(const RustFileSystem *, Text path);
RustReader *cf_fs_open(Call *, const RustFileSystem *, Text path, bool immutable, idx_t size, bool optional);
RustWriter *cf_fs_create(Call *, const RustFileSystem *, Text path);
void cf_fs_observe(Call *, const RustFileSystem *, Text path);
void cf_fs_remove(Call *, const RustFileSystem *, Text path);
void cf_fs_list(Call *, const RustFileSystem *, Text pattern, string *nul_separated);
void cf_fs_free(RustFileSystem *);
idx_t cf_reader_size(const RustReader *);
int64_t cf_reader_modified(const RustReader *);
void cf_reader_read(Call *, const RustReader *, idx_t offset, void *buffer, size_t size);
void cf_reader_free(RustReader *);
void cf_writer_write(Call *, RustWriter *, Text bytes);
void cf_writer_finish(Call *, RustWriter *);
void cf_writer_free(RustWriter *);

RustScan *cf_scan_find(Call *, Text name);
bool cf_scan_column(const RustScan *, size_t position, Column *);
bool cf_scan_default_part(const RustScan *, size_t position, size_t part, Scalar *);
idx_t cf_scan_rows(const RustScan *);
int32_t cf_scan_field_id(const RustScan *, int32_t parent, Text name);
bool cf_scan_aggregate(Call *, const RustScan *, const FilterNode *, size_t, Aggregate *, size_t);
RustCursor *cf_scan_start(Call *, const RustScan *, const FilterNode *, size_t, const column_t *, size_t);
void cf_scan_free(RustScan *);
idx_t cf_cursor_threads(const RustCursor *);
bool cf_cursor_omit_filter_column(RustCursor *, column_t);
RustFile *cf_cursor_next(Call *, RustCursor *, const Scalar *boundaries, size_t);
void cf_cursor_free(RustCursor *);
Text cf_file_url(const RustFile *);
RustReader *cf_file_reader(const RustFile *);
bool cf_file_constant(const RustFile *, int32_t field_id, Scalar *);
int32_t cf_file_stored_id(const RustFile *, int32_t field_id);
RustConversions *cf_file_conversions(const RustFile *, int32_t field_id);
bool cf_file_has_deletes(const RustFile *);
size_t cf_file_live_rows(const RustFile *, idx_t first, size_t count, sel_t *rows);
idx_t cf_file_deferred_rows(const RustFile *, idx_t group, idx_t first);
void cf_file_explain(Call *, const RustFile *, Text error);
void cf_file_free(RustFile *);
void cf_conversions_apply(const RustConversions *, Text value, string *converted);
void cf_conversions_free(RustConversions *);

bool cf_scan_can_defer(const RustScan *, DeferredColumn, Reduction);
RustDeferral *cf_scan_deferral(const RustScan *, Reduction);
void cf_cursor_defer(RustCursor *, const RustDeferral *, const DeferredColumn *, size_t);
idx_t cf_file_first_place(const RustFile *);
bool cf_file_defers(const RustFile *, int32_t field_id);
RustFetched *cf_deferral_fetch(Call *, const RustDeferral *, const uint64_t *places, size_t);
void cf_deferral_free(RustDeferral *);
size_t cf_fetched_rows(const RustFetched *);
bool cf_fetched_value(const RustFetched *, size_t number, FetchedValue *);
void cf_fetched_free(RustFetched *);

void cf_cursor_note_uses(RustCursor *, column_t, const Use *, size_t);
ptrdiff_t cf_file_decoded_groups(const RustFile *);
ptrdiff_t cf_file_decoded_column(const RustFile *, int32_t field_id);
RustSelection *cf_file_select(Call *, const RustFile *, size_t group, const Scalar *boundaries, size_t);
RustColumn *cf_selection_column(const RustSelection *, size_t column);
void cf_selection_restrict(RustSelection *, size_t column, const bool *passes);
size_t cf_selection_advance(RustSelection *);
bool cf_selection_has_passed(const RustSelection *, size_t column);
bool cf_selection_shows_codes(const RustSelection *, size_t column);
void cf_selection_codes(const RustSelection *, size_t column, sel_t *);
void cf_selection_positions(const RustSelection *, int64_t *);
bool cf_selection_values(RustSelection *, size_t column, data_ptr_t, size_t width, validity_t *);
void cf_selection_free(RustSelection *);
RawCells cf_column_cells(const RustColumn *);
void cf_column_free(RustColumn *);

bool cf_allocating(idx_t bytes);
void cf_freed(idx_t bytes);
idx_t cf_thread_allocated();
bool cf_outgrows_limit(Growth *, idx_t bytes);
bool cf_enlarges(Text function);
bool cf_is_large_constant(idx_t bytes);
idx_t cf_portion_bytes();
idx_t cf_paced_rows(idx_t rows, idx_t bytes, idx_t constant_bytes);
idx_t cf_trial_rows(idx_t tried, idx_t allowed, idx_t available);
idx_t cf_buffered_bytes(idx_t fixed_bytes, idx_t value_bytes);

const RustCollator *cf_collator_find(Text name);
int32_t cf_collator_compare(const RustCollator *, Text left, Text right);
}

template <class T>
using Owned = std::unique_ptr<T, void (*)(T *)>;

// DuckDB can lose the error of a worker thread, so the first error that Rust raises in a statement is kept here.
struct FirstError : ClientContextState {
	mutex lock;
	string text;

	static shared_ptr<FirstError> Of(ClientContext &context) {
		return context.registered_state->GetOrCreate<FirstError>("coldfront_error");
	}
	void QueryBegin(ClientContext &) override {
		lock_guard<mutex> guard(lock);
		text.clear();
	}
};

// Calls a Rust function that can fail, and throws its error.
template <class F>
void Invoke(optional_ptr<ClientContext> context, F function) {
	string error;
	Call call {context ? &context->interrupted : nullptr,
	           context ? context->GetConnectionId() : DConstants::INVALID_INDEX, &error};
	function(&call);
	if (error.empty()) {
		return;
	}
	if (context) {
		if (context->interrupted) {
			throw InterruptException();
		}
		auto first = FirstError::Of(*context);
		lock_guard<mutex> guard(first->lock);
		if (first->text.empty()) {
			first->text = "IO Error: " + error;
		}
	}
	throw IOException(error);
}

} // namespace coldfront
