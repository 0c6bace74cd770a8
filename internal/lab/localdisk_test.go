package lab

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/host/reflink/reflinktest"
	"sauh.dev/sauh/internal/testutil"
)

// loopDevices counts the loop devices on files in dir.
func loopDevices(t *testing.T, dir string) (n int) {
	for _, file := range testutil.Value(filepath.Glob("/sys/block/loop*/loop/backing_file"))(t) {
		if name, _ := os.ReadFile(file); strings.HasPrefix(string(name), dir) {
			n++
		}
	}
	return n
}

func TestLocalDirectoryHasReflinksAndLastsAsLongAsTheLabsData(t *testing.T) {
	t.Parallel()
	c := labConfig(t, 2)
	reflinktest.Dir(t, 1<<30) // skips the test on a host without XFS
	r := startLab(t, c)
	hostMiB := func() int64 {
		info := testutil.Value(os.Stat(localPath(c.Dir, "n1") + imageSuffix))(t)
		return info.Sys().(*syscall.Stat_t).Blocks >> 11
	}
	empty := hostMiB()
	if empty > 80 {
		t.Errorf("the empty file system takes %d MiB of the host, want little more than its log", empty)
	}
	sh(t, r, "n1", "cd "+LocalPath+" && echo kept >a && cp --reflink=always a b && truncate -s 1T sparse && "+
		"dd if=/dev/zero of=large bs=1M count=32 conv=fsync")
	if got := hostMiB(); got < empty+32 {
		t.Errorf("32 MiB of data take %d MiB of the host", got-empty)
	}
	sh(t, r, "n1", "rm "+LocalPath+"/large")
	testutil.Eventually(t, "the host has the freed space", func() bool {
		sh(t, r, "n1", "sync -f "+LocalPath)
		return hostMiB() < empty+8
	})
	if got := sh(t, r, "n2", "ls -A "+LocalPath); got != "" {
		t.Errorf("n2 has %q", got)
	}
	power(t, r, "n1", PowerCycle)
	sh(t, r, "n1", "cd "+LocalPath+" && mv b c")
	if got := loopDevices(t, c.Dir); got != 2 {
		t.Errorf("two nodes have %d loop devices", got)
	}
	testutil.Must(t, r.started.Kill())
	testutil.Eventually(t, "the killed lab has no loop devices", func() bool { return loopDevices(t, c.Dir) == 0 })
	testutil.Value(Down(t.Context(), c.Name, true))(t)
	if got := sh(t, startLab(t, c), "n1", "cat "+LocalPath+"/c"); got != "kept" {
		t.Errorf("the file has %q", got)
	}
}

func TestALabWorksWithoutXFSAndKeepsThatDirectory(t *testing.T) {
	c := labConfig(t, 1)
	path, programs := os.Getenv("PATH"), t.TempDir()
	// Like a kernel without XFS, this leaves an image that cannot be mounted.
	testutil.Must(t, os.Symlink(testutil.Value(exec.LookPath("true"))(t), filepath.Join(programs, "mkfs.xfs")))
	t.Setenv("PATH", programs+":"+path)
	sh(t, startLab(t, c), "n1", "echo kept >"+LocalPath+"/file")
	if got := testutil.Value(filepath.Glob(localPath(c.Dir, "n1") + ".*"))(t); len(got) > 0 {
		t.Errorf("the lab has the images %v", got)
	}
	testutil.Value(Down(t.Context(), c.Name, true))(t)
	t.Setenv("PATH", path)
	if got := sh(t, startLab(t, c), "n1", "cat "+LocalPath+"/file"); got != "kept" {
		t.Errorf("the file has %q", got)
	}
}
