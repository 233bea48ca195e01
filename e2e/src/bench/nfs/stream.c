// stream write|read URL MIB: transfers one file with libnfs, and prints the seconds from its open to its close.
// Unlike nfs-cp, it keeps several calls in flight, as a kernel client does.

#include <fcntl.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>
#include <time.h>

#include <nfsc/libnfs.h>

enum { MIB = 1 << 20, IN_FLIGHT = 8 };

static struct nfs_context *nfs;
static uint64_t completed;
static char block[MIB];

static void check(int is_ok, const char *what) {
  if (!is_ok) {
    fprintf(stderr, "cannot %s: %s\n", what, nfs_get_error(nfs));
    exit(1);
  }
}

static void on_reply(int bytes, struct nfs_context *context, void *data, void *private_data) {
  check(bytes == MIB, "transfer a block");
  completed++;
}

static double now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

static void transfer(struct nfsfh *file, int writes, uint64_t blocks) {
  for (uint64_t sent = 0; completed < blocks;) {
    for (; sent < blocks && sent - completed < IN_FLIGHT; sent++) {
      int error = writes ? nfs_pwrite_async(nfs, file, sent * MIB, MIB, block, on_reply, NULL)
                         : nfs_pread_async(nfs, file, sent * MIB, MIB, on_reply, NULL);
      check(!error, "send a call");
    }
    struct pollfd socket = {.fd = nfs_get_fd(nfs), .events = nfs_which_events(nfs)};
    check(poll(&socket, 1, 1000) >= 0 && nfs_service(nfs, socket.revents) == 0, "receive a reply");
  }
}

int main(int argc, char **argv) {
  if (argc != 4) return 2;
  int writes = strcmp(argv[1], "write") == 0;
  for (int at = 0; at < MIB; at++) block[at] = random();
  nfs = nfs_init_context();
  struct nfs_url *url = nfs_parse_url_full(nfs, argv[2]);
  check(url && nfs_mount(nfs, url->server, url->path) == 0, "mount");

  double started = now();
  struct nfsfh *file;
  int error = writes ? nfs_create(nfs, url->file, O_WRONLY, 0644, &file) : nfs_open(nfs, url->file, O_RDONLY, &file);
  check(!error, "open");
  transfer(file, writes, atoi(argv[3]));
  check(!writes || nfs_fsync(nfs, file) == 0, "commit");
  check(nfs_close(nfs, file) == 0, "close");
  printf("%f\n", now() - started);
}
