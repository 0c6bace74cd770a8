package rbd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestSlowCommandErrorNamesTimeout(t *testing.T) {
	program := filepath.Join(t.TempDir(), "ceph")
	testutil.Must(t, os.WriteFile(program, []byte("#!/bin/sh\nexec sleep 600\n"), 0o700))
	t.Setenv("PATH", filepath.Dir(program)+":"+os.Getenv("PATH"))
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := testutil.Value(New(Config{Name: "fast", Pool: "rbd", Conf: os.DevNull}))(t).Capacity(ctx)
	want := regexp.MustCompile(
		"^storage fast is not responding: the `ceph` command gave no answer within \\d+ seconds?$",
	)
	if !errors.Is(err, storage.ErrUnreachable) || !errors.Is(err, context.DeadlineExceeded) ||
		!want.MatchString(err.Error()) {
		t.Errorf("got %v, want ErrUnreachable that matches %s", err, want)
	}
}

func TestNegativeCapacityIsQueriedAgain(t *testing.T) {
	for _, stats := range []string{`"stored":0,"max_avail":18446744023905140736`, `"stored":-4096,"max_avail":0`} {
		program := filepath.Join(t.TempDir(), "ceph")
		testutil.Must(t, os.WriteFile(program, []byte(`#!/bin/sh
case "$*" in *"pool ls"*) echo '["rbd"]'; exit;; esac
[ -e "$0.asked" ] && stats='"stored":1,"max_avail":2' || stats='`+stats+`'
touch "$0.asked"
echo '{"pools":[{"name":"rbd","stats":{'$stats'}}]}'
`), 0o700))
		t.Setenv("PATH", filepath.Dir(program)+":"+os.Getenv("PATH"))
		got, err := testutil.Value(New(Config{Name: "fast", Pool: "rbd", Conf: os.DevNull}))(t).Capacity(t.Context())
		if want := (storage.Capacity{Total: 3, Used: 1, Available: 2}); err != nil || got != want {
			t.Errorf("after %s: got %+v, %v, want %+v", stats, got, err, want)
		}
	}
}

func TestACapacityThatStaysInvalidIsReportedAsSuch(t *testing.T) {
	program := filepath.Join(t.TempDir(), "ceph")
	testutil.Must(t, os.WriteFile(program, []byte(`#!/bin/sh
case "$*" in *"pool ls"*) echo '["rbd"]'; exit;; esac
[ -e "$0.asked" ] && touch "$0.again" || touch "$0.asked"
echo '{"pools":[{"name":"rbd","stats":{"stored":-4096}}]}'
`), 0o700))
	t.Setenv("PATH", filepath.Dir(program)+":"+os.Getenv("PATH"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			if _, err := os.Stat(program + ".again"); err == nil {
				cancel()
			}
		}
	}()
	_, err := testutil.Value(New(Config{Name: "fast", Pool: "rbd", Conf: os.DevNull}))(t).Capacity(ctx)
	if !errors.Is(err, storage.ErrUnreachable) || !strings.Contains(err.Error(), "no valid capacity for pool rbd") {
		t.Errorf("got %v, want ErrUnreachable about the capacity", err)
	}
}
