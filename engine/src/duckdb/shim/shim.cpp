// The entry points of the C++ layer, which gives DuckDB a file system and a scan function that call Rust. DuckDB's C API
// has a hook for neither.
//
// This layer translates and makes no decisions. It uses DuckDB's unstable C++ interface, so it must be ported to each
// release. It is one translation unit because DuckDB's headers take long to compile. No exception may reach Rust.

#include "aggregates.hpp"
#include "barrier.hpp"
#include "constant_keys.hpp"
#include "deferral.hpp"
#include "duckdb/catalog/catalog_entry/table_function_catalog_entry.hpp"
#include "duckdb/execution/executor.hpp"
#include "duckdb/main/extension/extension_loader.hpp"
#include "duckdb/main/stream_query_result.hpp"
#include "duckdb/optimizer/optimizer_extension.hpp"
#include "duckdb/parallel/event.hpp"
#include "extremes.hpp"
#include "interrupts.hpp"
#include "members.hpp"
#include "memory.hpp"
#include "numbers.hpp"
#include "portions.hpp"
#include "transaction.hpp"
#include "zstd.hpp"

using namespace coldfront;

// Takes ownership of the file system. Returns false on failure.
extern "C" bool cf_install(duckdb_database database, RustFileSystem *file_system) noexcept {
	try {
		std::shared_ptr<RustFileSystem> rust(file_system, cf_fs_free);
		auto &instance = *reinterpret_cast<DatabaseWrapper *>(database)->database->instance;
		instance.GetFileSystem().RegisterSubSystem(make_uniq<ObjectFileSystem>(rust, instance));
		instance.GetFileSystem().RegisterSubSystem(make_uniq<ObservedFileSystem>(rust, instance));
		ExtensionLoader loader(instance, "coldfront");
		loader.RegisterFunction(ScanFunction(loader.GetTableFunction("parquet_scan").functions.GetFunctionByOffset(0)));
		loader.RegisterFunction(Extreme<-1>::Named("coldfront_min"));
		loader.RegisterFunction(Extreme<1>::Named("coldfront_max"));
		loader.RegisterFunction(Total::Named("coldfront_total"));
		OptimizerExtension optimizer;
		optimizer.optimize_function = [](OptimizerExtensionInput &input, unique_ptr<LogicalOperator> &plan) {
			ReplaceAggregates(input.context, plan);
			UseFinder().Apply(*plan);
			DeferColumns(input.optimizer.binder, plan);
			CollapseKeys(*plan);
			CompleteBarriers(*plan);
			MakeInterruptible(*plan);
			LimitChunksOfQuery(plan);
		};
		OptimizerExtension::Register(instance.config, std::move(optimizer));
		return true;
	} catch (...) {
		return false;
	}
}

// A failed task interrupts its statement. If a fetch notices the interrupt first, DuckDB reports that, and destroys the
// executor with the task's error. This event is never scheduled, but is destroyed just before, and saves the error.
struct ErrorKeeper : Event {
	shared_ptr<FirstError> first;

	explicit ErrorKeeper(ClientContext &context) : Event(Executor::Get(context)), first(FirstError::Of(context)) {
	}
	void Schedule() override {
	}
	~ErrorKeeper() override {
		try {
			lock_guard<mutex> guard(first->lock);
			if (first->text.empty() && executor.HasError() && executor.GetError().Type() != ExceptionType::INTERRUPT) {
				first->text = executor.GetError().Message();
			}
		} catch (...) {
		}
	}
};

// Makes the error of a streaming result available to cf_first_error.
extern "C" void cf_keep_error(duckdb_result *result) noexcept {
	try {
		auto &rows = *static_cast<DuckDBResultData *>(result->internal_data)->result;
		if (rows.type == QueryResultType::STREAM_RESULT && rows.Cast<StreamQueryResult>().IsOpen()) {
			auto &context = *rows.Cast<StreamQueryResult>().context;
			Executor::Get(context).AddEvent(make_shared_ptr<ErrorKeeper>(context));
		}
	} catch (...) {
	}
}

// Returns the first error that was recorded for the connection's last statement, or null. The caller frees it.
extern "C" char *cf_first_error(duckdb_connection connection) noexcept {
	auto first = FirstError::Of(*reinterpret_cast<Connection *>(connection)->context);
	lock_guard<mutex> guard(first->lock);
	return first->text.empty() ? nullptr : strdup(first->text.c_str());
}

extern "C" void cf_assign(string *target, Text text) noexcept {
	target->assign(text.data, text.size);
}
