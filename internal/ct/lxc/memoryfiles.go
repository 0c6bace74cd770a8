package lxc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// pushCgroup is below the payload's cgroup, so the container's memory limit applies to it.
const pushCgroup = "push"

// copyInto is io.Copy to a file of the container. The pages of a file in memory are charged to the process that writes
// them, so such a file is written by a process under the container's limit instead of by this one.
func (p *Process) copyInto(ctx context.Context, f *os.File, content io.Reader) (int64, error) {
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &st); err != nil {
		return 0, err
	}
	if st.Type != unix.TMPFS_MAGIC && st.Type != unix.RAMFS_MAGIC {
		return io.Copy(f, content)
	}
	// A process per chunk never waits for the client, and so cannot hold up the container's shutdown.
	const chunkBytes = 8 << 20
	var size int64
	var chunk bytes.Buffer
	for {
		n, err := io.CopyN(&chunk, content, chunkBytes)
		if err != nil && !errors.Is(err, io.EOF) {
			return size, err
		}
		if n == 0 {
			return size, nil
		}
		if err := p.writeUnderLimit(ctx, f, &chunk); err != nil {
			return size, err
		}
		size += n
	}
}

func (p *Process) writeUnderLimit(ctx context.Context, f *os.File, content io.Reader) error {
	path := string(p.payload().Child(pushCgroup))
	if err := os.Mkdir(path, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	group, err := os.Open(path)
	if err != nil {
		return err
	}
	defer group.Close()
	var complaint bytes.Buffer
	cmd := exec.CommandContext(ctx, "cat")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = content, f, &complaint
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(group.Fd())}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("the file is in memory, which counts against the container's limit; use a path on a volume "+
			"(%w %s)", err, oneLine(complaint.String()))
	}
	return nil
}
