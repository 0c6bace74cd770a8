package backupbench

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// The performance targets: the time of a backup relative to zstd and to restic, and the worker's peak memory.
const (
	maxTimesZstd        = 1.3
	minFasterThanRestic = 5
	maxMemoryMiB        = 256
)

const (
	// rounds is how often Sauh and the baseline tool are each timed, in turns. The fastest time of each counts.
	rounds   = 2
	device   = "drive-scsi0"
	password = "benchmark"
)

var sizeMiB = flag.Int("size", 2048, "size of the disk in MiB; memory is also measured at ten times this size")

func BenchmarkBackup(b *testing.B) {
	d := newDisk(b, *sizeMiB)
	b.Run("archive", func(b *testing.B) { newTarget(b, d, false).compareWithZstd() })
	b.Run("incremental", func(b *testing.B) { newTarget(b, d, true).compareWithRestic() })
}

// BenchmarkLargeDisk needs free space for about 14 times the size.
func BenchmarkLargeDisk(b *testing.B) {
	d := newDisk(b, 10**sizeMiB)
	b.Run("archive", func(b *testing.B) {
		p := newTarget(b, d, false)
		p.full()
		p.verify()
		p.reportMemory("archive")
	})
	b.Run("incremental", func(b *testing.B) {
		p := newTarget(b, d, true)
		p.full()
		p.incremental()
		p.verify()
		p.reportMemory("repository")
	})
}

// target holds the backups of one disk.
type target struct {
	b       *testing.B
	disk    *disk
	engine  backup.Engine
	at      backup.Location
	backups int
	latest  backup.Result
	peakMiB float64
}

func newTarget(b *testing.B, d *disk, repository bool) *target {
	program := testutil.Value(filepath.Abs("../../bin/sauh"))(b)
	if _, err := os.Stat(program); err != nil {
		b.Fatalf("%v; run make build", err)
	}
	p := &target{b: b, disk: d, engine: worker.Process{Command: []string{program, "agent", "backup"}}}
	if repository {
		p.at.Repository = &backup.Repository{Password: password, Path: b.TempDir(), Cache: b.TempDir()}
	} else {
		p.at.Dump = b.TempDir()
	}
	testutil.Must(b, p.engine.Init(b.Context(), p.at))
	return p
}

func timed(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

// measure returns the time that an operation of the worker takes, and checks its memory.
func (p *target) measure(what string, operation func() error) time.Duration {
	var err error
	stop := watchMemory()
	took := timed(func() { err = operation() })
	peak := stop()
	testutil.Must(p.b, err)
	p.b.Logf("%s of %d MiB: %.2f s, %.0f MiB of memory", what, p.disk.sizeMiB, took.Seconds(), peak)
	if peak == 0 || peak >= maxMemoryMiB {
		p.b.Errorf("the %s has used %.0f MiB; the target is less than %d MiB", what, peak, maxMemoryMiB)
	}
	p.peakMiB = max(p.peakMiB, peak)
	p.b.ReportMetric(p.peakMiB, "peak-MiB")
	p.b.ReportMetric(0, "ns/op") // ns/op would include the preparation
	return took
}

func (p *target) reportMemory(kind string) {
	target := fmt.Sprintf("< %d MiB", maxMemoryMiB)
	figure.Of("backup/memory/"+kind, p.peakMiB, "MiB").Want(target, !p.b.Failed()).Report(p.b)
}

// backupID labels the nth backup, so that the next incremental backup can name it as its base.
func backupID(n int) string { return fmt.Sprint("backup-", n) }

func (p *target) backup(what string, e backup.Export) time.Duration {
	p.backups++
	r := backup.Request{
		Type: backup.VM, VMID: 100, Time: time.Now().Add(time.Duration(p.backups) * time.Second),
		Files:       map[string][]byte{backup.VMConfig: []byte("name: benchmark\n")},
		Disks:       []backup.Disk{{Device: device, Mark: backupID(p.backups)}},
		Exports:     map[string]backup.Export{device: e},
		Compression: "zstd",
	}
	return p.measure(what, func() (err error) {
		p.latest, err = p.engine.Backup(p.b.Context(), p.at, r)
		return err
	})
}

// full times a full backup. It reads the disk as that of a stopped VM, through a qemu-nbd that counts as part of the
// backup worker.
func (p *target) full() time.Duration {
	return p.backup("full backup", backup.Export{Path: p.disk.raw, Format: "raw"})
}

// incremental changes the disk, and then times an incremental backup.
func (p *target) incremental() time.Duration {
	p.disk.change(p.b)
	e, stop := p.disk.serve(p.b, backupID(p.backups))
	took := p.backup("incremental backup", e)
	stop()
	if !slices.Contains(p.latest.Incremental, device) {
		p.b.Fatal("the dirty bitmap was not used")
	}
	return took
}

func (p *target) verify() {
	p.measure("verification", func() error {
		return p.engine.Restore(p.b.Context(), p.at, p.latest.Info.Name, backup.RestoreRequest{})
	})
}

// restore checks that the latest backup equals the disk.
func (p *target) restore() {
	path := filepath.Join(p.b.TempDir(), "restored.raw")
	run(p.b, "qemu-img", "create", "-f", "raw", path, fmt.Sprint(p.disk.sizeMiB, "M"))
	p.measure("restore", func() error {
		return p.engine.Restore(p.b.Context(), p.at, p.latest.Info.Name, backup.RestoreRequest{
			Volumes: map[string]backup.Volume{device: {Path: path, Format: "raw"}},
		})
	})
	run(p.b, "cmp", path, p.disk.raw)
}

func (p *target) compareWithZstd() {
	b, compressed := p.b, filepath.Join(p.b.TempDir(), "disk.zst")
	var ours, theirs []time.Duration
	for range figure.Runs(rounds) {
		theirs = append(theirs, timed(func() { run(b, "zstd", "-1", p.disk.raw, "-o", compressed) }))
		b.ReportMetric(float64(testutil.Value(os.Stat(compressed))(b).Size())/mib, "zstd-MiB")
		// zstd does not flush the file, and its writeback must not delay the backup
		testutil.Must(b, os.Remove(compressed))
		ours = append(ours, p.full())
	}
	p.restore()
	b.ReportMetric(float64(p.latest.Stored)/mib, "sauh-MiB")
	figure.Times("backup/archive", ours).Lowest().Against(figure.MS(slices.Min(theirs))).
		AtMost(maxTimesZstd).Report(b)
}

func (p *target) compareWithRestic() {
	b := p.b
	b.Setenv("RESTIC_REPOSITORY", b.TempDir())
	b.Setenv("RESTIC_CACHE_DIR", b.TempDir())
	b.Setenv("RESTIC_PASSWORD", password)
	run(b, "restic", "init")
	restic := func() { run(b, "restic", "backup", p.disk.raw) }
	theirFirst := timed(restic)
	figure.Time("backup/first", p.full()).Against(figure.MS(theirFirst)).Report(b)
	var ours, theirs []time.Duration
	for range figure.Runs(rounds) {
		ours = append(ours, p.incremental())
		theirs = append(theirs, timed(restic))
	}
	p.restore()
	b.ReportMetric(float64(p.latest.Read)/mib, "read-MiB")
	b.ReportMetric(float64(p.latest.Stored)/mib, "stored-MiB")
	figure.Times("backup/incremental", ours).Lowest().Against(figure.MS(slices.Min(theirs))).
		AtMost(1.0 / minFasterThanRestic).Report(b)
}
