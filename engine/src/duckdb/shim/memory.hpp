// Reads and changes the memory limit of a database without a statement, which would need memory of its own.
#pragma once

#include "bridge.hpp"
#include "duckdb/main/capi/capi_internal.hpp"
#include "duckdb/storage/buffer/buffer_pool.hpp"

namespace coldfront {

struct MemoryStatus {
	uint64_t used_bytes;
	uint64_t limit_bytes;
	uint64_t configured_bytes;
};

extern "C" MemoryStatus cf_memory_status(duckdb_database database) noexcept {
	auto &instance = *reinterpret_cast<DatabaseWrapper *>(database)->database->instance;
	auto &pool = instance.GetBufferPool();
	return {pool.GetUsedMemory(), pool.GetMaxMemory(), instance.config.options.maximum_memory};
}

// Leaves the setting memory_limit as it is. Returns false if too little could be spilled.
extern "C" bool cf_limit_memory(duckdb_database database, uint64_t bytes) noexcept {
	try {
		reinterpret_cast<DatabaseWrapper *>(database)->database->instance->GetBufferPool().SetLimit(bytes, "");
		return true;
	} catch (...) {
		return false;
	}
}

} // namespace coldfront
