/* Preloaded into a process, this makes it believe that it may run on CORES cores. */
#define _GNU_SOURCE
#include <sched.h>

int sched_getaffinity(pid_t pid, size_t bytes, cpu_set_t *set) {
    (void)pid;
    CPU_ZERO_S(bytes, set);
    for (int core = 0; core < CORES; core++) {
        CPU_SET_S(core, bytes, set);
    }
    return 0;
}
