package storage_test

import (
	"context"
	"errors"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

func TestCopyReportsProgress(t *testing.T) {
	var reports [][2]int64
	ctx := storage.WithProgress(t.Context(), func(done, total int64) {
		reports = append(reports, [2]int64{done, total})
	})
	option, out := storage.ConvertProgress(ctx, 1000)
	for _, output := range []string{
		"    (0.00/100%)\r", "    (12.34/100%)\r", "nonsense", "    (99.00/100%)\r    (100.00/100%)\r", "\n",
	} {
		if _, err := io.WriteString(out, output); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := io.ReadAll(storage.ProgressReader(ctx, strings.NewReader("12345"), 5)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([][2]int64{{0, 1000}, {123, 1000}, {1000, 1000}, {5, 5}, {5, 5}}, reports); diff != "" ||
		option != "-p" {
		t.Error(option, diff)
	}
	if option, out = storage.ConvertProgress(context.Background(), 1000); option != "-q" || out != io.Discard {
		t.Error("progress was requested without a callback")
	}
}

func TestCopyDoesNotTimeOutWhileMakingProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports int64
		ctx, cancel := storage.WithStallTimeout(storage.WithProgress(t.Context(),
			func(done, _ int64) { reports = done }),
			time.Hour)
		defer cancel()
		for done := range int64(99) {
			storage.Progress(ctx, done+1, 0)
			time.Sleep(59 * time.Minute)
		}
		if ctx.Err() != nil || reports != 99 {
			t.Fatalf("the copy ended after %d steps: %v", reports, context.Cause(ctx))
		}
		storage.Progress(ctx, 99, 0) // no progress
		time.Sleep(2 * time.Minute)
		if err := context.Cause(ctx); !errors.Is(err, model.ErrUnavailable) {
			t.Errorf("a stalled copy was not cancelled: %v", err)
		}
	})
}

func TestAnyProgressResetsNestedStallTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		outer, cancel := storage.WithStallTimeout(t.Context(), time.Minute)
		defer cancel()
		inner, cancel := storage.WithStallTimeout(storage.WithProgress(outer, func(int64, int64) {}), time.Minute)
		defer cancel()
		for _, step := range []func(){
			func() { storage.ResetStallTimeout(inner) },
			func() { storage.Phase(inner, model.PhaseDelete) },
			func() { storage.Progress(inner, 1, 2) },
		} {
			time.Sleep(59 * time.Second)
			step()
		}
		if time.Sleep(59 * time.Second); inner.Err() != nil {
			t.Fatal(context.Cause(inner))
		}
		if time.Sleep(2 * time.Second); outer.Err() == nil {
			t.Error("the timeout did not expire without progress")
		}
	})
}

// qemu-img's progress format is undocumented, so this test runs the real program.
func TestQemuImgProgressIsParsed(t *testing.T) {
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img")
	}
	from, last := filepath.Join(t.TempDir(), "from"), int64(-1)
	if out, err := exec.CommandContext(t.Context(), "qemu-img", "create", "-q", "-f", "qcow2", from,
		"8M").CombinedOutput(); err != nil {
		t.Fatal(err, string(out))
	}
	ctx := storage.WithProgress(t.Context(), func(done, _ int64) { last = done })
	option, out := storage.ConvertProgress(ctx, 8<<20)
	if err := storage.Run(ctx, nil, out, "qemu-img", "convert", option, "-O", "raw", from, from+".raw"); err != nil ||
		last != 8<<20 {
		t.Errorf("it ended at %d of %d bytes: %v", last, 8<<20, err)
	}
}
