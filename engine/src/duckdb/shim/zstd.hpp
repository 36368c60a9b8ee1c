// Lets each thread keep one context for the Zstandard pages of Parquet files. DuckDB creates a context for each page. That
// executes CPUID twice, which a virtual machine traps.
#pragma once

#include <cstddef>
#include <memory>

namespace duckdb_zstd {

struct ZSTD_DCtx_s;
ZSTD_DCtx_s *ZSTD_createDCtx();
size_t ZSTD_freeDCtx(ZSTD_DCtx_s *context);
size_t ZSTD_decompressDCtx(ZSTD_DCtx_s *context, void *target, size_t capacity, const void *source, size_t size);

// This definition replaces that of the library. Each frame resets the context, also after an error.
size_t ZSTD_decompress(void *target, size_t capacity, const void *source, size_t size) {
	// This is how Zstandard returns ZSTD_error_memory_allocation.
	constexpr size_t NO_MEMORY = -size_t(64);
	static thread_local std::unique_ptr<ZSTD_DCtx_s, size_t (*)(ZSTD_DCtx_s *)> context(nullptr, ZSTD_freeDCtx);
	if (!context) {
		context.reset(ZSTD_createDCtx());
	}
	return context ? ZSTD_decompressDCtx(context.get(), target, capacity, source, size) : NO_MEMORY;
}

} // namespace duckdb_zstd
