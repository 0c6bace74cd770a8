//go:build lab

package labtest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

func TestLabLeavesNothingBehindEvenAfterACrash(t *testing.T) {
	exclusive(t) // it searches the host for everything that this process created
	sauh, err := binary("SAUH_BIN", "sauh")
	if err != nil {
		t.Fatal(err)
	}
	for kind, crash := range map[string]bool{"down": false, "crash": true} {
		before := hostResources(t)
		r := fresh(t, kind, 1)
		r.Must("n1", "cluster create lonely")
		r.Must("n1", "storage add dir nas --path /srv/nas --shared --late-writes no")
		r.Eventually("n1 can start a guest", waitTimeout, func() error {
			return r.asError("n1", "vm create 100 --memory 64 --start")
		})
		r.Must("n1", "ha add vm:100")
		if now := hostResources(t); cmp.Equal(before, now) {
			t.Fatal("found no trace of a running lab on the host: this test searches the wrong places")
		}
		st, err := r.labEnv.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		bmcs, err := sys.CgroupProcesses(filepath.Join(r.labEnv.Cgroup(lab.SupervisorName), "bmc"))
		if err != nil || len(bmcs) != 1 {
			t.Errorf("got the BMC processes %v for one node, %v: install the package openipmi (make setup)", bmcs, err)
		}
		pids := slices.Concat(st.Nodes[0].PIDs, bmcs, []int{st.PID})
		if crash {
			if err := syscall.Kill(st.PID, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
		out, err := exec.CommandContext(t.Context(), sauh, "lab", "down", "--name", r.Name()).CombinedOutput()
		if err != nil {
			t.Fatalf("lab down: %v\n%s", err, out)
		}
		for _, pid := range pids {
			if alive(pid) {
				t.Errorf("process %d still exists", pid)
			}
		}
		if diff := cmp.Diff(before, hostResources(t)); diff != "" {
			t.Errorf("crash %v: left behind (-before +after):\n%s", crash, diff)
		}
	}
}

// asError runs a command line and returns its failure, or nil.
func (r *testLab) asError(node, line string) error {
	if a := r.Sauh(node, line); a.code != 0 {
		return fmt.Errorf("%s", a)
	}
	return nil
}

// alive is false for a process that has exited, even a zombie: this test is the parent of the lab's process.
func alive(pid int) bool {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, after, _ := strings.Cut(string(text), ") ")
	return err == nil && !strings.HasPrefix(after, "Z")
}

// hostResources lists what a lab of this process could leave on the host: processes, mounts, cgroups, files, loop
// devices, interfaces.
func hostResources(t *testing.T) []string {
	t.Helper()
	prefix := fmt.Sprintf("%s%d-", labPrefix, os.Getpid())
	var out []string
	add := func(kind string, names ...string) {
		for _, n := range names {
			if strings.Contains(n, prefix) {
				out = append(out, kind+" "+n)
			}
		}
	}
	for _, pattern := range []string{
		"/run/sauh-lab/*", "/var/lib/sauh-lab/*", "/sys/fs/cgroup/*", "/sys/fs/cgroup/unified/*", "/run/netns/*",
	} {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		add("file", files...)
	}
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	add("mount", strings.Split(string(mounts), "\n")...)
	for _, f := range testutil.Value(filepath.Glob("/sys/block/loop*/loop/backing_file"))(t) {
		name, _ := os.ReadFile(f) // another test may have detached it
		add("loop device", string(name))
	}
	groups, err := filepath.Glob("/proc/[0-9]*/cgroup")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range groups {
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(f)))
		if text, err := os.ReadFile(f); err == nil && alive(pid) {
			add("process", f+" "+string(text))
		}
	}
	links, err := filepath.Glob("/sys/class/net/*")
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range links { // all of them: other labs keep their interfaces in namespaces too
		out = append(out, "interface "+filepath.Base(l))
	}
	slices.Sort(out)
	return out
}
