/* Writes to some files, each time in the way that it is told, and answers when the write is said to be durable.
 *
 * Orders come from standard input: `struct order`, then the bytes. The answer to each is an int on standard output: 0, or an
 * errno. durable.rs chooses the writes and remembers them, with the same numbers. It is C because these are the calls of
 * applications: no library is between them and the kernel. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <linux/io_uring.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum caller { PWRITE, PWRITEV2, LIBAIO, IO_URING, MMAP };
enum sync { OPEN_DSYNC, OPEN_SYNC, SAY_DSYNC, SAY_SYNC, CALL_FDATASYNC, CALL_FSYNC };

struct order {
	uint32_t caller, sync, direct, file;
	uint64_t len, at;
};

#define PAGE 4096
#define LEN_MAX (1 << 20)
#define FILES_MAX 64

/* One descriptor of each file for each way to open it: closing one would flush it, whatever was asked for. */
static int files[FILES_MAX][3][2];
static aio_context_t aio;

static struct {
	int fd;
	unsigned *sq_tail, *sq_mask, *sq_array, *cq_head, *cq_tail, *cq_mask;
	struct io_uring_sqe *sqes;
	struct io_uring_cqe *cqes;
} ring;

static int ring_setup(void)
{
	struct io_uring_params p = {0};
	ring.fd = syscall(SYS_io_uring_setup, 2, &p);
	if (ring.fd < 0)
		return -1;
	size_t sq_len = p.sq_off.array + p.sq_entries * sizeof(unsigned);
	size_t cq_len = p.cq_off.cqes + p.cq_entries * sizeof(struct io_uring_cqe);
	int prot = PROT_READ | PROT_WRITE, flags = MAP_SHARED | MAP_POPULATE;
	char *sq = mmap(0, sq_len, prot, flags, ring.fd, IORING_OFF_SQ_RING);
	char *cq = mmap(0, cq_len, prot, flags, ring.fd, IORING_OFF_CQ_RING);
	ring.sqes = mmap(0, p.sq_entries * sizeof(*ring.sqes), prot, flags, ring.fd, IORING_OFF_SQES);
	if (sq == MAP_FAILED || cq == MAP_FAILED || ring.sqes == MAP_FAILED)
		return -1;
	ring.sq_tail = (unsigned *)(sq + p.sq_off.tail);
	ring.sq_mask = (unsigned *)(sq + p.sq_off.ring_mask);
	ring.sq_array = (unsigned *)(sq + p.sq_off.array);
	ring.cq_head = (unsigned *)(cq + p.cq_off.head);
	ring.cq_tail = (unsigned *)(cq + p.cq_off.tail);
	ring.cq_mask = (unsigned *)(cq + p.cq_off.ring_mask);
	ring.cqes = (struct io_uring_cqe *)(cq + p.cq_off.cqes);
	return 0;
}

/* Submits one operation and waits for it; its result, or -errno. */
static long ring_do(const struct io_uring_sqe *sqe)
{
	unsigned tail = *ring.sq_tail, at = tail & *ring.sq_mask;
	ring.sqes[at] = *sqe;
	ring.sq_array[at] = at;
	__atomic_store_n(ring.sq_tail, tail + 1, __ATOMIC_RELEASE);
	unsigned submit = 1, head = *ring.cq_head;
	while (__atomic_load_n(ring.cq_tail, __ATOMIC_ACQUIRE) == head) {
		long done = syscall(SYS_io_uring_enter, ring.fd, submit, 1, IORING_ENTER_GETEVENTS, NULL, 0);
		if (done < 0 && errno != EINTR)
			return -errno;
		if (done > 0)
			submit = 0;
	}
	long result = ring.cqes[head & *ring.cq_mask].res;
	__atomic_store_n(ring.cq_head, head + 1, __ATOMIC_RELEASE);
	return result;
}

static long aio_do(struct iocb *cb)
{
	struct io_event event;
	if (syscall(SYS_io_submit, aio, 1, &cb) != 1)
		return -errno;
	while (syscall(SYS_io_getevents, aio, 1, 1, &event, NULL) != 1)
		if (errno != EINTR)
			return -errno;
	return event.res;
}

/* Some of a write, whatever makes it durable; how much, or -errno. */
static long write_some(enum caller caller, int fd, char *bytes, size_t len, uint64_t at, int flags)
{
	struct iovec part = {bytes, len};
	struct iocb cb = {
		.aio_lio_opcode = IOCB_CMD_PWRITE, .aio_fildes = fd, .aio_buf = (uintptr_t)bytes,
		.aio_nbytes = len, .aio_offset = at, .aio_rw_flags = flags,
	};
	struct io_uring_sqe sqe = {
		.opcode = IORING_OP_WRITE, .fd = fd, .addr = (uintptr_t)bytes, .len = len, .off = at, .rw_flags = flags,
	};
	long done;
	switch (caller) {
	case PWRITE:
		done = pwrite(fd, bytes, len, at);
		return done < 0 ? -errno : done;
	case PWRITEV2:
		done = pwritev2(fd, &part, 1, at, flags);
		return done < 0 ? -errno : done;
	case LIBAIO:
		return aio_do(&cb);
	case IO_URING:
		return ring_do(&sqe);
	default:
		return -EINVAL;
	}
}

/* The sync that follows a write, by the same interface. */
static long sync_by(enum caller caller, int fd, int data_only)
{
	struct iocb cb = {.aio_lio_opcode = data_only ? IOCB_CMD_FDSYNC : IOCB_CMD_FSYNC, .aio_fildes = fd};
	struct io_uring_sqe sqe = {
		.opcode = IORING_OP_FSYNC, .fd = fd, .fsync_flags = data_only ? IORING_FSYNC_DATASYNC : 0,
	};
	if (caller == LIBAIO)
		return aio_do(&cb);
	if (caller == IO_URING)
		return ring_do(&sqe);
	return (data_only ? fdatasync(fd) : fsync(fd)) ? -errno : 0;
}

/* Stores through a shared mapping, then msync. */
static long store(int fd, const char *bytes, size_t len, uint64_t at)
{
	uint64_t from = at / PAGE * PAGE;
	size_t mapped = at + len - from;
	char *view = mmap(0, mapped, PROT_READ | PROT_WRITE, MAP_SHARED, fd, from);
	if (view == MAP_FAILED)
		return -errno;
	memcpy(view + (at - from), bytes, len);
	long done = msync(view, mapped, MS_SYNC) ? -errno : 0;
	munmap(view, mapped);
	return done;
}

static long obey(const struct order *order, char *bytes)
{
	int opened = order->sync == OPEN_DSYNC ? 1 : order->sync == OPEN_SYNC ? 2 : 0;
	int flags = order->sync == SAY_DSYNC ? RWF_DSYNC : order->sync == SAY_SYNC ? RWF_SYNC : 0;
	int fd = files[order->file][opened][order->direct != 0];
	if (order->caller == MMAP)
		return store(fd, bytes, order->len, order->at);
	for (size_t done = 0; done < order->len;) {
		long now = write_some(order->caller, fd, bytes + done, order->len - done, order->at + done, flags);
		if (now <= 0)
			return now ? now : -EIO;
		done += now;
	}
	if (order->sync == CALL_FDATASYNC || order->sync == CALL_FSYNC)
		return sync_by(order->caller, fd, order->sync == CALL_FDATASYNC);
	return 0;
}

static int read_all(void *to, size_t len)
{
	for (size_t done = 0; done < len;) {
		ssize_t now = read(0, (char *)to + done, len - done);
		if (now <= 0)
			return -1;
		done += now;
	}
	return 0;
}

int main(int argc, char **argv)
{
	static const int opened[3] = {0, O_DSYNC, O_SYNC};
	char *bytes = aligned_alloc(PAGE, LEN_MAX);
	int count = argc - 1;
	if (count > FILES_MAX || !bytes || ring_setup() || syscall(SYS_io_setup, 1, &aio))
		return 1;
	for (int at = 0; at < count * 6; at++) {
		int sync = at / 2 % 3, direct = at % 2;
		int flags = O_RDWR | opened[sync] | (direct ? O_DIRECT : 0);
		if ((files[at / 6][sync][direct] = open(argv[1 + at / 6], flags)) < 0)
			return 1;
	}
	struct order order;
	while (!read_all(&order, sizeof(order))) {
		if (order.file >= (unsigned)count || order.len > LEN_MAX || read_all(bytes, order.len))
			return 1;
		int answer = -obey(&order, bytes);
		if (write(1, &answer, sizeof(answer)) != sizeof(answer))
			return 1;
	}
	return 0;
}
