/* Preloaded into a server, it holds up the rename of a stub file for as long as the file $STALL_FILE exists, and writes a
 * byte to that file when it does so. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int rename(const char *from, const char *to)
{
    int (*real)(const char *, const char *) = (int (*)(const char *, const char *)) dlsym(RTLD_NEXT, "rename");
    const char *stall = getenv("STALL_FILE"), *suffix = strrchr(to, '.');
    int file = suffix && strcmp(suffix, ".stub") == 0 ? open(stall, O_WRONLY | O_APPEND) : -1;

    if (file >= 0) {
        if (write(file, "x", 1) != 1)
            abort();
        close(file);
        while (access(stall, F_OK) == 0)
            usleep(10000);
    }
    return real(from, to);
}
