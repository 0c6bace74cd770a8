//go:build lab

package labtest

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/units"
)

// integrityRow is a row of the integrity test table: a kind of guest with its disks on a kind of storage.
type integrityRow struct {
	name            string
	storage, format string
	size            int64
	// disk is the disk that the integrity workload writes to: scsi1, virtio1, or mp0 for a container. options are
	// appended to its volume in the configuration.
	disk, options string
}

// webOptions are what the web UI sets, together with the controller virtio-scsi-single.
const webOptions = ",discard=on,iothread=1"

// largeQcow2 has so much metadata that QEMU's scan at the start of a block job overlaps many writes.
var largeQcow2 = integrityRow{"local-qcow2", "own", "qcow2", 200 * units.GiB, "scsi1", webOptions}

var integrityRows = []integrityRow{
	largeQcow2,
	{"local-raw", "own", "raw", 8 * units.GiB, "virtio1", ""},
	{"shared-qcow2", "nas", "qcow2", 32 * units.GiB, "virtio1", ""},
	{"shared-raw", "nas", "raw", 8 * units.GiB, "scsi1", webOptions},
	{"nfs-qcow2", "vms", "qcow2", 2 * units.GiB, "scsi1", webOptions},
	{"nfs-raw", "vms", "raw", 256 * units.MiB, "virtio1", ""},
	{"ceph", "fast", "raw", 4 * units.GiB, "scsi1", webOptions},
	{"zfs", "tank", "raw", 256 * units.MiB, "scsi1", webOptions},
	{"ct-local", "own", "qcow2", 2 * units.GiB, "mp0", ",mp=/data,backup=1"},
	{"ct-direct", "own", "raw", 2 * units.GiB, "mp0", ",mp=/data,backup=1"},
	{"ct-shared", "nas", "raw", 2 * units.GiB, "mp0", ",mp=/data,backup=1"},
	{"ct-ceph", "fast", "raw", units.GiB, "mp0", ",mp=/data,backup=1"},
	{"ct-zfs", "tank", "raw", 256 * units.MiB, "mp0", ",mp=/data,backup=1"},
}

func (row integrityRow) isVM() bool    { return row.disk != "mp0" }
func (row integrityRow) isLocal() bool { return row.storage == "own" || row.storage == "tank" }

// hasNoHoles reports whether QEMU can neither find nor punch holes in the disk, as with libnfs and zfs-fuse.
func (row integrityRow) hasNoHoles() bool {
	return row.format == "raw" && (row.storage == "vms" || row.storage == "tank")
}

// integrityOperation runs on the rows that it applies to. It leaves the guest running, with its disks on the row's
// storage and without snapshots.
type integrityOperation struct {
	name    string
	applies bool
	run     func(*integrityGuest)
}

func (row integrityRow) operations() []integrityOperation {
	snapshots := row.format == "qcow2" || row.storage == "fast" || row.storage == "tank" || row.name == "ct-direct"
	replicas := row.storage == "tank" || row.storage == "own" && row.isVM()
	return []integrityOperation{
		{"move", true, (*integrityGuest).move},
		{"resize", true, (*integrityGuest).resize},
		{"pause", row.isVM(), (*integrityGuest).pauseOften},
		{"snapshot", snapshots, (*integrityGuest).snapshot},
		{"vmstate", snapshots && row.isVM(), (*integrityGuest).snapshotWithMemory},
		{"migrate", true, (*integrityGuest).migrate},
		{"paused", row.isVM(), (*integrityGuest).migratePaused},
		{"postcopy", row.isVM() && !row.isLocal(), (*integrityGuest).migrateByPostcopy},
		{"clone", row.isVM(), (*integrityGuest).clone},
		{"hibernate", row.isVM(), (*integrityGuest).hibernate},
		{"offline", row.isLocal(), (*integrityGuest).migrateOffline},
		{"backup", true, (*integrityGuest).backUp},
		{"replicated", replicas, (*integrityGuest).migrateToReplica},
		{"linked", snapshots && row.isVM() && !row.isLocal(), (*integrityGuest).linkedClone},
		{"failover", replicas || !row.isLocal(), (*integrityGuest).failOver}, // last, because it leaves a node off
	}
}

// run applies the named operations, or all, to one guest in a new lab.
func (row integrityRow) run(t *testing.T, only ...string) {
	s := newIntegrityGuest(open(t), row)
	for _, op := range row.operations() {
		if !op.applies || len(only) > 0 && !slices.Contains(only, op.name) {
			continue
		}
		aborted := false
		t.Run(op.name, func(t *testing.T) {
			s.r.t, aborted = t, true
			op.run(s)
			aborted = false
		})
		if s.r.t = t; aborted {
			t.Fatalf("%s left the guest in an unknown state, so the remaining operations did not run", op.name)
		}
	}
}

// usualOperations are the operations that each row runs unless allRows is true. Each operation occurs at least once,
// and each storage driver is tested with a live disk copy and a node failure. TestLiveCopiesOfALargeDiskLoseNoWrites
// covers local-qcow2, and TestABusyReplicatedGuestMigratesOnlyItsChanges covers "replicated" for VMs.
var usualOperations = map[string][]string{
	"local-raw":    {"paused", "clone", "offline", "failover"},
	"shared-qcow2": {"resize", "pause", "snapshot", "vmstate", "postcopy", "hibernate", "linked", "failover"},
	"nfs-qcow2":    {"move", "snapshot", "migrate", "backup", "failover"},
	"ceph":         {"move", "resize", "snapshot", "migrate", "backup", "failover"},
	"zfs":          {"move", "snapshot", "migrate", "failover"},
	"ct-local":     {"move", "snapshot", "migrate"},
	"ct-direct":    {"resize", "snapshot", "migrate", "backup"},
	"ct-ceph":      {"failover"},
	"ct-zfs":       {"snapshot", "migrate", "backup", "replicated", "failover"},
}

// TestIntegrity runs the workload of package integrity through every operation that copies or switches a disk.
func TestIntegrity(t *testing.T) {
	overlap(t)
	for _, row := range integrityRows {
		if allRows() {
			t.Run(row.name, func(t *testing.T) { row.run(t) })
		} else if operations, ok := usualOperations[row.name]; ok {
			t.Run(row.name, func(t *testing.T) { row.run(t, operations...) })
		}
	}
}

// This is the short integrity test that `make test` runs.
func TestLiveCopiesOfALargeDiskLoseNoWrites(t *testing.T) { largeQcow2.run(t, "move", "migrate") }
