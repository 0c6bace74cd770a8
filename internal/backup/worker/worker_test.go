package worker_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

const serveArgument = "serve-backup"

func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == serveArgument {
		if err := worker.Serve(context.Background(), os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

func engine(t *testing.T) worker.Process {
	t.Helper()
	if _, err := exec.LookPath("qemu-nbd"); err != nil {
		t.Skip("qemu-nbd is not installed")
	}
	return worker.Process{Command: []string{"/proc/self/exe", serveArgument}}
}

// rawImage creates a sparse image of 8 MiB with data in its third and fourth MiB, or with none.
func rawImage(t *testing.T, data bool) string {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "disk.raw"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if data {
		random := make([]byte, 2<<20)
		_, _ = rand.NewChaCha8([32]byte{1}).Read(random)
		_, err = f.WriteAt(random, 2<<20)
	}
	if err := errors.Join(err, f.Truncate(8<<20)); err != nil {
		t.Fatal(err)
	}
	return f.Name()
}

func request(image string) backup.Request {
	return backup.Request{
		Type: backup.VM, VMID: 100, Time: time.Unix(1767323045, 0),
		Files:       map[string][]byte{backup.VMConfig: []byte("memory: 512\n")},
		Disks:       []backup.Disk{{Device: "drive-scsi0"}},
		Exports:     map[string]backup.Export{"drive-scsi0": {Path: image, Format: "raw"}},
		Compression: "zstd",
	}
}

func TestAWorkerBacksUpAndRestoresADisk(t *testing.T) {
	e, source, restored := engine(t), rawImage(t, true), rawImage(t, false)
	at := backup.Location{Dump: filepath.Join(t.TempDir(), "dump")}
	var done int64
	ctx := storage.WithProgress(t.Context(), func(n, _ int64) { done = n })
	res, err := e.Backup(ctx, at, request(source))
	if err != nil || res.Read != 2<<20 || done == 0 {
		t.Fatalf("backup: %+v with progress %d, %v; want 2 MiB read", res, done, err)
	}
	volumes := map[string]backup.Volume{"drive-scsi0": {Path: restored, Format: "raw"}}
	if err := e.Restore(ctx, at, res.Info.Name, backup.RestoreRequest{Volumes: volumes}); err != nil {
		t.Fatal(err)
	}
	want, _ := os.ReadFile(source)
	if got, err := os.ReadFile(restored); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the restored disk differs (%v)", err)
	}

	if err := os.Truncate(filepath.Join(at.Dump, filepath.Base(res.Info.Name)), 1<<20); err != nil {
		t.Fatal(err)
	}
	if err := e.Restore(ctx, at, res.Info.Name, backup.RestoreRequest{}); !errors.Is(err, backup.ErrCorrupt) {
		t.Errorf("verifying a truncated archive: %v, want ErrCorrupt", err)
	}
	if _, err := e.Manifest(ctx, at, "backup/none.vma"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("reading a missing archive: %v, want ErrNotFound", err)
	}
}

func TestACancelledBackupIsNotListed(t *testing.T) {
	e, at := engine(t), backup.Location{Dump: filepath.Join(t.TempDir(), "dump")}
	cause := errors.New("HA needs the guest")
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	slow := storage.WithBandwidth(storage.WithProgress(ctx, func(int64, int64) { cancel(cause) }), 1<<20)
	r := request(rawImage(t, true))
	if err := os.WriteFile(r.Exports["drive-scsi0"].Path, bytes.Repeat([]byte{1}, 64<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := e.Backup(slow, at, r); !errors.Is(err, cause) {
		t.Errorf("got %v, want the cause", err)
	}
	if all, err := e.List(t.Context(), at); err != nil || len(all) > 0 {
		t.Errorf("listed %v, %v", all, err)
	}
}

func TestHungOrDeadWorkerFailsOperation(t *testing.T) {
	at := backup.Location{Storage: "nas"}
	hung := worker.Process{Command: []string{"sleep", "3600"}, Stall: time.Millisecond}
	if _, err := hung.List(t.Context(), at); !errors.Is(err, model.ErrUnavailable) ||
		!strings.Contains(err.Error(), "nas") {
		t.Errorf("a hung worker: %v, want ErrUnavailable and the storage's name", err)
	}
	dead := worker.Process{Command: []string{"sh", "-c", "echo out of memory >&2; exit 2"}}
	if _, err := dead.List(t.Context(), at); err == nil || !strings.Contains(err.Error(), "out of memory") {
		t.Errorf("a dead worker: %v, want its last output", err)
	}
}

func TestWorkerReportsPhasesAndResetsStallTimeout(t *testing.T) {
	e := worker.Process{Command: []string{"/proc/self/exe", serveArgument}}
	var phases []string
	stallResets := 0
	ctx := storage.WithPhases(t.Context(), func(phase string) { phases = append(phases, phase) })
	ctx = storage.WithStallResetHook(ctx, func() { stallResets++ })
	err := e.Delete(ctx, backup.Location{Dump: t.TempDir()}, "backup/none.vma")
	// The phase resets the stall timeout once in this process, so the second reset has come from the worker.
	if !errors.Is(err, model.ErrNotFound) || len(phases) != 1 || phases[0] != model.PhaseDelete || stallResets < 2 {
		t.Errorf("got phases %v, %d advances and %v; want the deletion's phase and its advance",
			phases, stallResets, err)
	}
}
