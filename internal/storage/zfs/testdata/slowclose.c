// Preloaded into zfs-fuse, this stands in for a preemption right after the daemon closes /dev/fuse: the thread
// continues when the descriptor's number is in use again, or after 50 ms.
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int close(int fd) {
	char link[32], target[16] = {0};
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	int fuse = readlink(link, target, sizeof target - 1) > 0 && strcmp(target, "/dev/fuse") == 0;
	int result = syscall(SYS_close, fd);
	for (int i = 0; fuse && i < 500 && fcntl(fd, F_GETFD) < 0; i++)
		usleep(100);
	return result;
}
