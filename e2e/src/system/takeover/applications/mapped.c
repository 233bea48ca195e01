// Stores through a shared mapping and reads the file, then writes the file and reads the mapping, round after round
// until standard input ends; then all of it is compared. Prints "round" for each, or what was wrong.
#include <fcntl.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

enum { PAGE = 4096, WORDS = PAGE / 8, PAGES = 512, RUN = 16 };

static uint64_t versions[PAGES];

static uint64_t word(int page, int at) {
    // Nothing was written yet: a hole.
    if (versions[page] == 0) return 0;
    return (versions[page] * PAGES + page) * 0x9E3779B97F4A7C15u + at;
}

static void fill(uint64_t *to, int page) {
    for (int at = 0; at < WORDS; at++) to[at] = word(page, at);
}

static void compare(const char *what, const uint64_t *found, int page) {
    for (int at = 0; at < WORDS; at++)
        if (found[at] != word(page, at)) {
            printf("word %d of page %d by %s is not what was stored in version %llu\n", at, page, what,
                   (unsigned long long)versions[page]);
            exit(1);
        }
}

static void fail(const char *what) {
    fflush(stdout);
    perror(what);
    exit(1);
}

static void compare_both(int fd, const uint64_t *map, int page) {
    uint64_t found[WORDS];
    if (pread(fd, found, PAGE, (off_t)page * PAGE) != PAGE) fail("pread");
    compare("pread", found, page);
    compare("the mapping", map + page * WORDS, page);
}

int main(int argc, char **argv) {
    if (argc != 2) return 2;
    int fd = open(argv[1], O_RDWR | O_CREAT | O_EXCL, 0644);
    if (fd < 0 || ftruncate(fd, PAGES * PAGE) < 0) fail("make the file");
    uint64_t *map = mmap(NULL, PAGES * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (map == MAP_FAILED) fail("mmap");
    setvbuf(stdout, NULL, _IOLBF, 0);
    struct pollfd input = {.fd = 0, .events = POLLIN};
    // The wait is the pause between two rounds.
    while (poll(&input, 1, 10) == 0) {
        int first = rand() % (PAGES - RUN);
        for (int page = first; page < first + RUN; page++) {
            versions[page]++;
            fill(map + page * WORDS, page);
        }
        if (msync(map + first * WORDS, RUN * PAGE, MS_SYNC) < 0) fail("msync");
        int page = rand() % PAGES;
        uint64_t bytes[WORDS];
        versions[page]++;
        fill(bytes, page);
        if (pwrite(fd, bytes, PAGE, (off_t)page * PAGE) != PAGE) fail("pwrite");
        compare_both(fd, map, page);
        for (page = first; page < first + RUN; page++) compare_both(fd, map, page);
        compare_both(fd, map, rand() % PAGES);
        puts("round");
    }
    for (int page = 0; page < PAGES; page++) compare_both(fd, map, page);
    return 0;
}
