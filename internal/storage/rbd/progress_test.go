package rbd

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestPercentagesAreFoundInOutputThatArrivesInPieces(t *testing.T) {
	const output = "\rRemoving image: 1% complete...\rRemoving image: 42% complete...\rRemoving image: " +
		"42% complete...2026-01-02 librbd: 7 errors\n\rRemoving image: 100% complete...done.\n"
	var got []int64
	p := &progressParser{report: func(percent int64) { got = append(got, percent) }}
	for i := range len(output) {
		p.Write([]byte{output[i]})
	}
	if diff := cmp.Diff([]int64{1, 42, 100}, got); diff != "" {
		t.Error(diff)
	}
}

// withoutManager is a driver whose ceph command fails, and whose rbd command is a script.
func withoutManager(t *testing.T, rbd string) *Driver {
	dir := t.TempDir()
	for name, script := range map[string]string{"rbd": rbd, "ceph": `touch "$0.asked"; exit 1`} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	return testutil.Value(New(Config{Name: "fast", Pool: "rbd", Conf: os.DevNull}))(t)
}

func TestImageRemovalContinuesWithoutCephManager(t *testing.T) {
	testutil.Slow(t, "waits for the hand-over")
	d := withoutManager(t, `until [ -e "${0%rbd}ceph.asked" ]; do sleep 0.1; done; sleep 0.5; echo 100% complete >&2`)
	var done int64
	ctx := storage.WithProgress(t.Context(), func(n, _ int64) { done = n })
	err := d.remove(ctx, "fast:vm-100-disk-0", imageInfo{Image: "vm-100-disk-0", Size: 1000})
	if err != nil || done != 1000 {
		t.Errorf("got %v after %d of 1000 bytes", err, done)
	}
}

func TestCancelledRemovalWithoutCephManagerNamesRemedy(t *testing.T) {
	d := withoutManager(t, `echo 1% complete >&2; exec sleep 600`)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ctx = storage.WithProgress(ctx, func(int64, int64) { cancel() })
	err := d.remove(ctx, "fast:vm-100-disk-0", imageInfo{Image: "vm-100-disk-0", Size: 1000})
	if err == nil || !strings.Contains(err.Error(), "`sauh storage free fast:vm-100-disk-0`") {
		t.Errorf("got %v", err)
	}
}
