// Preloaded into zfs-fuse, this stands in for a request that the kernel withdraws after the daemon's poll: once the
// file named by STALL_FILE exists, it is removed, and the channel of the last mounted dataset is reported as readable.
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int poll(struct pollfd *fds, nfds_t n, int timeout) {
	char link[32], target[16] = {0};
	snprintf(link, sizeof link, "/proc/self/fd/%d", n > 0 ? fds[n - 1].fd : -1);
	int listener = readlink(link, target, sizeof target - 1) > 0 && strcmp(target, "/dev/fuse") == 0;
	int result = syscall(SYS_poll, fds, n, listener ? 10 : timeout);
	if (listener && result == 0 && unlink(getenv("STALL_FILE")) == 0) {
		fds[n - 1].revents = POLLIN;
		return 1;
	}
	return result;
}
