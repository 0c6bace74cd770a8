package rbd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestASlowCommandIsReportedWithTheTimeThatItHad(t *testing.T) {
	program := filepath.Join(t.TempDir(), "ceph")
	testutil.Must(t, os.WriteFile(program, []byte("#!/bin/sh\nexec sleep 600\n"), 0o700))
	t.Setenv("PATH", filepath.Dir(program)+":"+os.Getenv("PATH"))
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := testutil.Value(New(Config{Name: "fast", Pool: "rbd", Conf: os.DevNull}))(t).Capacity(ctx)
	want := regexp.MustCompile("^storage fast is not responding: the `ceph` command gave no answer within \\d+ seconds?$")
	if !errors.Is(err, storage.ErrAway) || !errors.Is(err, context.DeadlineExceeded) || !want.MatchString(err.Error()) {
		t.Errorf("got %v, want ErrAway that matches %s", err, want)
	}
}
