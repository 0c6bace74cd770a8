package testbed

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/study/journal"
)

const (
	largeDiskGiB = 200
	// A small disk is harmless on a storage that allocates all of it. A container's file is half of its root volume.
	smallDiskGiB       = 1
	containerFileBytes = 512 << 20
	// integrityFreeGiB is what the user's storage must have free: the small disk and as much for a snapshot, twice
	// over.
	integrityFreeGiB = 4 * smallDiskGiB
	// Old clusters are those that hold data before the workload starts. A large disk that a migration copies has one in
	// each 512 MiB of its upper part, so each lies in a different qcow2 L2 table.
	oldClusters, copiedOldClusters = 64, 336
	// minIntegrityRequests is the number of requests that the guest must acknowledge before a fault or migration, and
	// after a migration.
	minIntegrityRequests = 50
)

// integrityClient drives a guest's integrity workload: parallel writes to a disk that is later read back and verified.
type integrityClient struct {
	disk    *integrity.Disk
	bytes   int64
	writers *integrity.Writers // nil from a check to the next start
	began   time.Time
	// faultActive blocks new connections from the start of a fault until the check. Writers that reached the restarted
	// guest would slow its recovery, and would mix new writes into a replica of an earlier point in time.
	faultActive atomic.Bool
}

// hasLargeDisk is true only where the disk is known to be a sparse file.
func (b *Testbed) hasLargeDisk(g *Guest) bool {
	return b.lab != nil && !g.spec.Container && (g.volume.Type == "dir" || g.volume.Type == "nfs")
}

func (b *Testbed) copiesLargeDisk(g *Guest) bool { return b.hasLargeDisk(g) && !g.volume.Shared }

// integrityLoad returns a load that leaves an emulated guest time for its other work. QEMU's disk mirror scans a large
// disk in about 0.1 s, and several writes to unallocated clusters must fall into that time.
func (b *Testbed) integrityLoad(g *Guest) integrity.Load {
	if b.copiesLargeDisk(g) {
		return integrity.Load{Writers: 16, Rate: 300, NewClusters: 4096}
	}
	return integrity.Load{Writers: 4, Rate: 100, NewClusters: 256}
}

// addIntegrityDisk adds a blank disk with the options that the web UI sets.
func (b *Testbed) addIntegrityDisk(g *Guest, params map[string]string) {
	disk := fmt.Sprintf("%s:%d", g.volume.id, smallDiskGiB)
	if b.hasLargeDisk(g) {
		disk = fmt.Sprintf("%s:%d,format=qcow2", g.volume.id, largeDiskGiB)
	}
	params["scsihw"], params["scsi0"] = "virtio-scsi-single", disk+",discard=on,iothread=1"
}

// prepareIntegrity has the guest write the disk's initial data.
func (b *Testbed) prepareIntegrity(ctx context.Context, g *Guest) error {
	c := integrity.Config{
		Target: g.address.Addr().String(), Device: "/dev/sda", Size: smallDiskGiB << 30, OldClusters: oldClusters,
		Seed: rand.Uint64(), Wipe: g.volume.Type == "lvm", // a new thick volume can hold data of a deleted one
	}
	if g.spec.Container {
		c.Device, c.Size = integrity.ContainerFile, containerFileBytes
	} else if b.hasLargeDisk(g) {
		c.Size = largeDiskGiB << 30
	}
	if b.copiesLargeDisk(g) {
		c.OldClusters = copiedOldClusters
	}
	if err := g.integrity.prepare(ctx, c, b.Site.dial); err != nil {
		return fmt.Errorf("write old data to the disk of %s: %w", g.Name(), err)
	}
	if b.copiesLargeDisk(g) {
		return b.reopenDisk(ctx, g)
	}
	return nil
}

// reopenDisk detaches and reattaches the disk, which empties QEMU's cache of qcow2 tables as a reboot would. With the
// tables still cached, a disk mirror would scan the disk too fast to race with the writers.
func (b *Testbed) reopenDisk(ctx context.Context, g *Guest) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	c := b.API(g.home)
	conf, err := c.StoredConfig(ctx, g.home, g.ID)
	if err == nil {
		err = c.SetGuestConfig(ctx, g.home, g.ID, nil, []string{"scsi0"}, "")
	}
	if err == nil {
		err = c.SetGuestConfig(ctx, g.home, g.ID, map[string]string{"scsi0": conf.Values["scsi0"]}, nil, "")
	}
	if err != nil {
		return fmt.Errorf("reattach the disk of %s: %w", g.Name(), err)
	}
	return nil
}

func (s *integrityClient) prepare(
	ctx context.Context, c integrity.Config, dial func(context.Context, string) (net.Conn, error),
) error {
	s.bytes = c.Size
	c.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
		if s.faultActive.Load() {
			return nil, errors.New("a fault is in progress")
		}
		return dial(ctx, address)
	}
	// A guest responds to the echo before it has found its SCSI disk.
	return Await(ctx, "the disk", stepTimeout, func(ctx context.Context) (err error) {
		s.disk, err = integrity.Prepare(ctx, c)
		return err
	})
}

// RunIntegrityWorkload starts the integrity workload unless it is running, and waits until the guest has acknowledged
// some more of its requests. For a guest without that workload, it does nothing.
func (b *Testbed) RunIntegrityWorkload(ctx context.Context, g *Guest) error {
	if !g.spec.Integrity {
		return nil
	}
	s := &g.integrity
	if s.writers == nil {
		s.began = time.Now()
		s.writers = s.disk.Start(b.backgroundCtx, b.integrityLoad(g))
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	return s.writers.Wait(ctx, minIntegrityRequests)
}

// CheckIntegrity stops the workload and reads the disk back. An error means that it could not be compared.
func (b *Testbed) CheckIntegrity(ctx context.Context, g *Guest, after string) (journal.IntegrityCheck, error) {
	check, err := g.integrity.check(ctx)
	check.Guest, check.After, check.DiskBytes = g.Name(), after, g.integrity.bytes
	if err != nil {
		check.Err, err = err.Error(), fmt.Errorf("verify the disk of %s: %w", g.Name(), err)
	}
	b.Recorder.Edit(func(run *journal.Run) { run.Integrity = append(run.Integrity, check) })
	return check, err
}

// check compares the disk with the latest writes and, if it differs, with its expected content at every earlier point
// in time. Writes after the point that matches best count as lost, and blocks that do not match that point count as
// corrupt.
func (s *integrityClient) check(ctx context.Context) (c journal.IntegrityCheck, err error) {
	if s.writers == nil {
		return c, errors.New("the integrity workload was not running")
	}
	history := s.writers.Stop()
	s.writers = nil
	s.faultActive.Store(false)
	latest, err := s.verify(ctx, history.Latest())
	if c.Acknowledged = latest.Acknowledged; err != nil || latest.Damaged == 0 {
		return c, err
	}
	instant := history.Instant
	if latest.Restarts > 0 {
		instant = history.CrashedAt
	}
	earlier, err := s.verify(ctx, instant(s.began, time.Now()))
	if err != nil {
		return c, err
	}
	if earlier.Damaged < latest.Damaged {
		c.Lost = max(1, earlier.WritesAfterCopy) // WritesAfterCopy omits a write that was in flight at that point
	}
	c.Corrupt, c.Detail = earlier.Damaged, strings.Join(earlier.Examples, "\n")
	return c, nil
}

// verify waits for a guest that has just booted. It repeats only a read that failed, never a comparison.
func (s *integrityClient) verify(ctx context.Context, want integrity.Expectation) (report integrity.Report, err error) {
	err = Await(ctx, "the disk", stepTimeout, func(ctx context.Context) (err error) {
		report, err = s.disk.Verify(ctx, want)
		return err
	})
	return report, err
}
