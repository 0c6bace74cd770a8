package sys

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCgroupWithKernelThreadsIsFrozenOnceUserThreadsAre(t *testing.T) {
	proc := t.TempDir()
	const user, kernel = " S 1 2 3 0 -1 4194368 0", " S 2 0 0 0 -1 2129984 0"
	for id, files := range map[string][2]string{
		"vhost":    {"vhost_worker", "1 (vhost-7)" + kernel},
		"frozen":   {"do_freezer_trap", "1 (qemu)" + user},
		"inlined":  {"get_signal.isra.0", "1 (qemu)" + user},
		"running":  {"0", "1 (qemu)" + user},
		"writing":  {"rpc_wait_bit_killable", "1 (qemu)" + user},
		"impostor": {"0", "1 (x)" + kernel + ")" + user},
	} {
		dir := filepath.Join(proc, id)
		for i, name := range []string{"wchan", "stat"} {
			if err := os.MkdirAll(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(dir, name), []byte(files[i]), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	for threads, want := range map[string]bool{
		"vhost frozen inlined": true, "0 frozen": true, "vhost": true,
		"frozen": false, "vhost frozen running": false, "vhost writing": false, "vhost gone": false, "impostor": false,
	} {
		if got := onlyKernelThreadsRun(proc, strings.Fields(threads)); got != want {
			t.Errorf("%s: %v, want %v", threads, got, want)
		}
	}
}
