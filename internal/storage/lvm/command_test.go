package lvm

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestRemovalWithoutOutputInHealthyGroupDoesNotStall(t *testing.T) {
	bin := t.TempDir()
	fifo := filepath.Join(bin, "done")
	testutil.Must(t, syscall.Mkfifo(fifo, 0o600))
	done := testutil.Value(os.OpenFile(fifo, os.O_RDWR, 0))(t)
	defer done.Close()
	defer time.AfterFunc(20*time.Second, func() { _, _ = done.WriteString("1\n") }).Stop()
	for name, script := range map[string]string{
		"vgs": "echo 0", "lvremove": "read status <" + fifo + "; exit $status",
	} {
		testutil.Must(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	var stallResets atomic.Int32
	ctx := storage.WithStallResetHook(t.Context(), func() {
		if stallResets.Add(1) == 2 { // the start of a program can count as its I/O
			_, _ = done.WriteString("0\n")
		}
	})
	testutil.Must(t, (&Driver{cfg: Config{Name: "store", Group: "vms"}}).remove(ctx, "vm-100-disk-0"))
}
