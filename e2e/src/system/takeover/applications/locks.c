// Processes that wait for locks on two ranges of a file (flock: on two files) and count in the file while they hold
// one. A word in shared memory names the holder, so that a lock that is granted twice is seen. Prints "round" each time
// that every process has had its turn, until standard input ends; or what was wrong.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PROCESSES = 3, RANGES = 2, DEADLOCK_AT = 1000, DEADLOCK_EVERY = 4, DEADLOCKED = 7 };

struct shared {
    atomic_int stop;
    atomic_int holder[RANGES];
    atomic_ulong count[RANGES];
    atomic_ulong turns[PROCESSES];
    sem_t ready[2];
};

static struct shared *shared;
static const char *kind, *path;

static void fail(const char *what) {
    dprintf(1, "%s: %s\n", what, strerror(errno));
    _exit(1);
}

static int is(const char *name) { return strcmp(kind, name) == 0; }

static int open_range(int range) {
    char other[4096];
    snprintf(other, sizeof other, "%s-%d", path, range);
    int fd = open(is("flock") && range > 0 ? other : path, O_RDWR | O_CREAT, 0644);
    if (fd < 0) fail("open");
    return fd;
}

static int lock(int fd, int type, off_t from) {
    if (is("flock")) return flock(fd, type == F_UNLCK ? LOCK_UN : LOCK_EX);
    struct flock lock = {.l_type = type, .l_whence = SEEK_SET, .l_start = from, .l_len = 8};
    return fcntl(fd, is("ofd") ? F_OFD_SETLKW : F_SETLKW, &lock);
}

static void count(int fd, int range) {
    uint64_t number = 0;
    // Nothing is read before the first count.
    if (pread(fd, &number, 8, range * 8) < 0) fail("pread");
    if (number != shared->count[range]) {
        dprintf(1, "the file counts %lu turns, not %lu\n", (unsigned long)number, shared->count[range]);
        _exit(1);
    }
    number++;
    if (pwrite(fd, &number, 8, range * 8) != 8) fail("pwrite");
    shared->count[range]++;
}

static void compete(int me) {
    srand(getpid());
    for (int turn = 1; !shared->stop; turn++) {
        int range = rand() % RANGES, fd = open_range(range);
        if (lock(fd, F_WRLCK, range * 8) < 0) fail("wait for a lock");
        int holder = atomic_exchange(&shared->holder[range], me + 1);
        if (holder != 0) {
            dprintf(1, "the lock of range %d is granted to %d while %d holds it\n", range, me + 1, holder);
            _exit(1);
        }
        count(fd, range);
        // Held for a while, so that the others wait.
        usleep(rand() % 8 == 0 ? 20000 : 1000);
        if (atomic_exchange(&shared->holder[range], 0) != me + 1) {
            dprintf(1, "the lock of range %d was taken from %d\n", range, me + 1);
            _exit(1);
        }
        shared->turns[me]++;
        // It is released by the call, by close, or by exit.
        if (turn % 16 == 0) _exit(0);
        if (turn % 2 == 0 && lock(fd, F_UNLCK, range * 8) < 0) fail("unlock");
        close(fd);
        usleep(1000);
    }
    _exit(0);
}

// Each holds one lock and waits for that of the other: exactly one is told so.
static void embrace(int me) {
    int fd = open_range(0);
    if (lock(fd, F_WRLCK, DEADLOCK_AT + me * 8) < 0) fail("take a free lock");
    sem_post(&shared->ready[!me]);
    while (sem_wait(&shared->ready[me]) < 0) continue;
    if (lock(fd, F_WRLCK, DEADLOCK_AT + !me * 8) == 0) _exit(0);
    if (errno != EDEADLK) fail("wait for each other");
    _exit(DEADLOCKED);
}

static pid_t start(void (*run)(int), int me) {
    pid_t parent = getpid(), child = fork();
    if (child < 0) fail("fork");
    if (child > 0) return child;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) _exit(1);
    run(me);
    _exit(1);
}

static void deadlock(void) {
    pid_t children[2] = {start(embrace, 0), start(embrace, 1)};
    int told = 0;
    for (int i = 0; i < 2; i++) {
        int status;
        if (waitpid(children[i], &status, 0) < 0) fail("wait for a process");
        if (!WIFEXITED(status) || WEXITSTATUS(status) == 1) exit(1);
        told += WEXITSTATUS(status) == DEADLOCKED;
    }
    if (told != 1) {
        dprintf(1, "%d of 2 processes were told of their deadlock\n", told);
        exit(1);
    }
}

int main(int argc, char **argv) {
    if (argc != 3) return 2;
    kind = argv[1], path = argv[2];
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED) fail("mmap");
    for (int i = 0; i < 2; i++) sem_init(&shared->ready[i], 1, 0);
    pid_t children[PROCESSES];
    unsigned long seen[PROCESSES] = {0};
    for (int i = 0; i < PROCESSES; i++) children[i] = start(compete, i);
    struct pollfd input = {.fd = 0, .events = POLLIN};
    int running = PROCESSES;
    for (unsigned long rounds = 0; running > 0;) {
        if (poll(&input, 1, 5) != 0) shared->stop = 1;
        int turned = 0;
        for (int i = 0; i < PROCESSES; i++) {
            int status;
            if (children[i] > 0 && waitpid(children[i], &status, WNOHANG) == children[i]) {
                // What is wrong it has said itself.
                if (status != 0) return 1;
                children[i] = shared->stop ? 0 : start(compete, i);
                running -= children[i] == 0;
            }
            turned += shared->turns[i] > seen[i];
        }
        if (turned < PROCESSES || shared->stop) continue;
        for (int i = 0; i < PROCESSES; i++) seen[i] = shared->turns[i];
        if (is("posix") && rounds++ % DEADLOCK_EVERY == 0) deadlock();
        dprintf(1, "round\n");
    }
    for (int range = 0; range < RANGES; range++) count(open_range(range), range);
    return 0;
}
