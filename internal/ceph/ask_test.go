package ceph

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

func TestSlowCommandIsNotReportedAsMonitorOutage(t *testing.T) {
	program := filepath.Join(t.TempDir(), "ceph")
	testutil.Must(t, os.WriteFile(program, []byte("#!/bin/sh\nexec sleep 600\n"), 0o700))
	t.Setenv("PATH", filepath.Dir(program)+":"+os.Getenv("PATH"))
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := Ask(ctx, os.DevNull, "status")
	want := regexp.MustCompile("^the `ceph` command gave no answer within \\d+ seconds?: the node may be overloaded")
	if !errors.Is(err, ErrUnresponsive) || !want.MatchString(err.Error()) {
		t.Errorf("got %v, want ErrUnresponsive that matches %s", err, want)
	}
}
