/* Kills the process before its nth change of a name outside of the journal, counted from when the file $ARMED exists.
 * n is in $KILL_AT_STEP. The library is loaded with LD_PRELOAD. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void step(const char *path) {
    static _Atomic int steps;
    /* The server's export runs under the name jumpgate. */
    int counts = strcmp(program_invocation_short_name, "redis-server") == 0 && !strstr(path, "/jumpgate/");
    if (counts && access(path, F_OK) == 0 && access(getenv("ARMED"), F_OK) == 0 && ++steps == atoi(getenv("KILL_AT_STEP")))
        raise(SIGKILL);
}

int rename(const char *from, const char *to) {
    step(from);
    return ((int (*)(const char *, const char *))dlsym(RTLD_NEXT, "rename"))(from, to);
}

int unlink(const char *path) {
    step(path);
    return ((int (*)(const char *))dlsym(RTLD_NEXT, "unlink"))(path);
}
