package backupbench

import (
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/testutil"
)

// The targets.
const (
	maxTimesZstd        = 1.3
	minFasterThanRestic = 5
	maxMemoryMiB        = 256
)

const (
	// rounds alternate between Sauh and its baseline. The fastest of each counts.
	rounds   = 3
	device   = "drive-scsi0"
	password = "benchmark"
)

var sizeMiB = flag.Int("size", 2048, "size of the disk in MiB; memory is also measured at ten times this size")

func BenchmarkBackup(b *testing.B) {
	d := newDisk(b, *sizeMiB)
	b.Run("archive", func(b *testing.B) { newPlace(b, d, false).compareWithZstd() })
	b.Run("incremental", func(b *testing.B) { newPlace(b, d, true).compareWithRestic() })
}

// BenchmarkLargeDisk needs free space for about 14 times the size.
func BenchmarkLargeDisk(b *testing.B) {
	d := newDisk(b, 10**sizeMiB)
	b.Run("archive", func(b *testing.B) {
		p := newPlace(b, d, false)
		p.full()
		p.verify()
	})
	b.Run("incremental", func(b *testing.B) {
		p := newPlace(b, d, true)
		p.full()
		p.incremental()
		p.verify()
	})
}

// place has the backups of one disk.
type place struct {
	b       *testing.B
	disk    *disk
	engine  backup.Engine
	at      backup.Location
	backups int
	latest  backup.Result
	peakMiB float64
}

func newPlace(b *testing.B, d *disk, repository bool) *place {
	program := testutil.Value(filepath.Abs("../../bin/sauh"))(b)
	if _, err := os.Stat(program); err != nil {
		b.Fatalf("%v; run make build", err)
	}
	p := &place{b: b, disk: d, engine: worker.Process{Command: []string{program, "agent", "backup"}}}
	if repository {
		p.at.Repository = &backup.Repository{Password: password, Path: b.TempDir(), Cache: b.TempDir()}
	} else {
		p.at.Dump = b.TempDir()
	}
	testutil.Must(b, p.engine.Init(b.Context(), p.at))
	return p
}

func timed(f func()) float64 {
	start := time.Now()
	f()
	return time.Since(start).Seconds()
}

// measure returns the seconds that an operation of the worker takes, and checks its memory.
func (p *place) measure(what string, operation func() error) float64 {
	var err error
	stop := watchMemory()
	seconds := timed(func() { err = operation() })
	peak := stop()
	testutil.Must(p.b, err)
	p.b.Logf("%s of %d MiB: %.2f s, %.0f MiB of memory", what, p.disk.sizeMiB, seconds, peak)
	if peak == 0 || peak >= maxMemoryMiB {
		p.b.Errorf("the %s has used %.0f MiB; the target is less than %d MiB", what, peak, maxMemoryMiB)
	}
	p.peakMiB = max(p.peakMiB, peak)
	p.b.ReportMetric(p.peakMiB, "peak-MiB")
	p.b.ReportMetric(0, "ns/op") // it would include the preparation
	return seconds
}

func mark(n int) string { return fmt.Sprint("backup-", n) }

func (p *place) backup(what string, e backup.Export) float64 {
	p.backups++
	r := backup.Request{
		Manifest: backup.Manifest{
			Type: backup.VM, VMID: 100, Time: time.Now().Add(time.Duration(p.backups) * time.Second),
			Files: map[string][]byte{backup.VMConfig: []byte("name: benchmark\n")},
			Disks: []backup.Disk{{Device: device, Mark: mark(p.backups)}},
		},
		Exports:      map[string]backup.Export{device: e},
		WriteOptions: backup.WriteOptions{Compression: "zstd"},
	}
	return p.measure(what, func() (err error) {
		p.latest, err = p.engine.Backup(p.b.Context(), p.at, r)
		return err
	})
}

// full reads the disk as that of a stopped VM, through a qemu-nbd that counts as part of the worker.
func (p *place) full() float64 {
	return p.backup("full backup", backup.Export{Path: p.disk.raw, Format: "raw"})
}

// incremental changes the disk first.
func (p *place) incremental() float64 {
	p.disk.change(p.b)
	e, stop := p.disk.serve(p.b, mark(p.backups))
	seconds := p.backup("incremental backup", e)
	stop()
	if !slices.Contains(p.latest.Incremental, device) {
		p.b.Fatal("the dirty bitmap was not used")
	}
	return seconds
}

func (p *place) verify() {
	p.measure("verification", func() error {
		return p.engine.Restore(p.b.Context(), p.at, p.latest.Info.Name, backup.RestoreRequest{})
	})
}

// restore checks that the latest backup equals the disk.
func (p *place) restore() {
	path := filepath.Join(p.b.TempDir(), "restored.raw")
	run(p.b, "qemu-img", "create", "-f", "raw", path, fmt.Sprint(p.disk.sizeMiB, "M"))
	p.measure("restore", func() error {
		return p.engine.Restore(p.b.Context(), p.at, p.latest.Info.Name, backup.RestoreRequest{
			Volumes: map[string]backup.Volume{device: {Path: path, Format: "raw"}},
		})
	})
	run(p.b, "cmp", path, p.disk.raw)
}

func (p *place) compareWithZstd() {
	b, compressed := p.b, filepath.Join(p.b.TempDir(), "disk.zst")
	ours, theirs := math.Inf(1), math.Inf(1)
	for range rounds {
		theirs = min(theirs, timed(func() { run(b, "zstd", "-1", p.disk.raw, "-o", compressed) }))
		b.ReportMetric(float64(testutil.Value(os.Stat(compressed))(b).Size())/mib, "zstd-MiB")
		testutil.Must(b, os.Remove(compressed)) // zstd does not flush it, and that must not delay the backup
		ours = min(ours, p.full())
	}
	p.restore()
	b.ReportMetric(float64(p.latest.Stored)/mib, "sauh-MiB")
	b.ReportMetric(ours, "sauh-s")
	b.ReportMetric(theirs, "zstd-s")
	b.ReportMetric(ours/theirs, "x-zstd")
	if ours > maxTimesZstd*theirs {
		b.Errorf("took %.2f s, %.2f times the %.2f s of zstd -1; the target is at most %g times",
			ours, ours/theirs, theirs, maxTimesZstd)
	}
}

func (p *place) compareWithRestic() {
	b := p.b
	b.Setenv("RESTIC_REPOSITORY", b.TempDir())
	b.Setenv("RESTIC_CACHE_DIR", b.TempDir())
	b.Setenv("RESTIC_PASSWORD", password)
	run(b, "restic", "init")
	restic := func() { run(b, "restic", "backup", p.disk.raw) }
	b.ReportMetric(timed(restic), "restic-full-s")
	b.ReportMetric(p.full(), "sauh-full-s")
	ours, theirs := math.Inf(1), math.Inf(1)
	for range rounds {
		ours = min(ours, p.incremental())
		theirs = min(theirs, timed(restic))
	}
	p.restore()
	b.ReportMetric(float64(p.latest.Read)/mib, "read-MiB")
	b.ReportMetric(float64(p.latest.Stored)/mib, "stored-MiB")
	b.ReportMetric(ours, "sauh-s")
	b.ReportMetric(theirs, "restic-s")
	b.ReportMetric(theirs/ours, "x-faster")
	if theirs < minFasterThanRestic*ours {
		b.Errorf("took %.2f s, which is %.1f times faster than the %.2f s of restic; the target is at least %d times",
			ours, theirs/ours, theirs, minFasterThanRestic)
	}
}
