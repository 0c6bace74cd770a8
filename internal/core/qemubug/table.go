package qemubug

// The defects. Stable releases take their fixes from QEMU's main branch, so the last entry of Fixed is the first
// X.Y.0 release that followed the stable one, where that is known.
//
//nolint:gochecknoglobals // a constant table
var (
	MirrorStartLoss = &Defect{
		Effect: "lost writes", Trigger: "the guest writes while a disk mirror starts",
		Since: Version{8, 0, 0}, Fixed: []Version{{10, 0, 9}, {10, 1, 5}, {10, 2, 2}, {11, 0, 0}}, Commit: "0f51f9c342",
		Workaround: "starts the mirror with the whole disk marked dirty, or pauses the guest while it starts",
	}
	MirrorStartCrash = &Defect{
		Effect: "crash", Trigger: "the guest writes while a write-blocking disk mirror starts",
		Fixed: []Version{{8, 0, 0}}, Commit: "32125b1460",
		Workaround: "pauses the guest while the mirror starts",
	}
	QCOW2Discard = &Defect{
		Effect: "image corruption", Trigger: "a discard or zero write frees a qcow2 cluster during a write to it",
		Fixed: []Version{{10, 0, 11}, {11, 1, 0}}, Commit: "b8bfb1478d, 1d47eb6898",
		Workaround: "ignores discards on qcow2",
	}
	// QCOW2ZeroUnmap lets explicit zero writes reach QCOW2Discard despite its workaround.
	QCOW2ZeroUnmap = &Defect{
		Effect: "image corruption", Trigger: "a zero write frees a qcow2 cluster during a write, despite discard=ignore",
		Fixed: []Version{{10, 0, 0}}, Commit: "block/io.c",
	}
	QCOW2ZeroLoss = &Defect{
		Effect: "lost zero write", Trigger: "a qcow2 linked clone zeroes part of a cluster during the first write to it",
		Fixed: QCOW2Discard.Fixed, Commit: "1d47eb6898",
		Workaround: "turns zero detection off on linked clones", Partial: true,
	}
	NFSStaleLength = &Defect{
		Effect: "lost writes, image corruption", Trigger: "a qcow2 image on QEMU's NFS client grows during a live migration",
		Workaround: "opens the file again before the guest resumes",
	}
	NativeShortRead = &Defect{
		Effect: "zeroes instead of data", Trigger: "the kernel completes only part of a read with aio=native",
		Fixed: []Version{{10, 0, 10}, {11, 1, 0}}, Commit: "linux-aio: Resubmit tails of short reads/writes",
		Workaround: useThreads,
	}
	FUSEWrite = &Defect{
		Effect: "corrupt writes", Trigger: "a FUSE export has several writes in flight",
		Fixed: []Version{{10, 0, 9}, {11, 0, 0}}, Commit: "a3fcbca0ef",
		Workaround: "sends one at a time",
	}
	FUSEZeroLoss = &Defect{
		Effect: "lost zero write", Trigger: "a container zeroes blocks of a volume that is not a raw file",
		Fixed: []Version{{8, 0, 0}}, Commit: "block/export/fuse.c",
	}
	IDEReset = &Defect{
		Effect: "overwritten boot sector", Trigger: "the guest resets an IDE or SATA disk during a write",
		Fixed:  []Version{{7, 2, 7}, {8, 2, 0}},
		Commit: "hw/ide: reset: cancel async DMA operation before resetting state",
	}
	DrainAbort = &Defect{
		Effect: "crash", Trigger: "a disk with an I/O thread is drained twice in a row",
		Fixed: []Version{{10, 0, 7}, {10, 2, 0}}, Commit: "8eeaa706ba",
		Workaround: noIOThread,
	}
	GraphHang = &Defect{
		Effect: "hang", Trigger: "a backup, replication or move changes the block graph of a disk with an I/O thread",
		Since: Version{8, 0, 0}, Fixed: []Version{{10, 0, 10}, {11, 1, 0}}, Commit: "e3082ab3b3",
		Workaround: noIOThread,
	}
	// PauseLosesInterrupt was reproduced on 10.0.13. Since 8.2, an I/O thread defers its interrupts to the end of a
	// batch of completions. A pause waits only for the requests, and can close the interrupt's notifier before that.
	PauseLosesInterrupt = &Defect{
		Effect: "stuck I/O", Trigger: "a guest is paused while a disk with an I/O thread is busy",
		Since: Version{8, 2, 0}, Workaround: noIOThread,
	}
	URingStall = &Defect{
		Effect: "stuck I/O", Trigger: "a request is resubmitted with aio=io_uring",
		Fixed: []Version{{10, 0, 7}, {10, 2, 0}}, Commit: "eb3e5de450",
		Workaround: useThreads,
	}
	FirstLimitCrash = &Defect{
		Effect: "crash", Trigger: "a busy disk with an I/O thread gets its first I/O limit",
		Fixed: []Version{{10, 0, 15}}, Commit: "429bf66a1f",
		Workaround: "pauses the guest while it sets the limit",
	}
	SCSICancelHang = &Defect{
		Effect: "hang", Trigger: "the guest cancels a slow virtio-scsi request",
		Since: Version{10, 0, 0}, Fixed: []Version{{10, 0, 7}, {10, 2, 0}}, Commit: "6910f04aa6",
	}
	TrimHang = &Defect{
		Effect: "hang", Trigger: "a pause, snapshot, backup or replication meets a TRIM on an IDE or SATA disk",
		Fixed: []Version{{10, 0, 10}, {11, 1, 0}}, Commit: "095c08a7ba",
	}
	NFSHang = &Defect{
		Effect: "hang", Trigger: "QEMU accesses an NFS export without a mount",
		Since: Version{10, 0, 7}, Fixed: []Version{{10, 0, 9}, {11, 0, 0}}, Commit: "1d6610099b",
	}
	MirrorResetAbort = &Defect{
		Effect: "crash", Trigger: "the guest resets while a disk with an I/O thread is moved or migrated",
		Fixed: []Version{{10, 0, 14}}, Commit: "2667133c27", Minor: true,
	}
	CephQueryHang = &Defect{
		Effect: "hang until Ceph returns", Trigger: "a disk operation starts while Ceph is down",
		Fixed: []Version{{10, 0, 4}, {10, 2, 0}}, Commit: "4af976ef39", Minor: true,
	}
	ChannelTLSCrash = &Defect{
		Effect: "crash", Trigger: "an encrypted migration with several connections fails or is cancelled",
		Since: Version{10, 0, 0}, Fixed: []Version{{10, 2, 0}}, Commit: "82f038d596",
		Workaround: "encrypts memory on one connection, without compression",
	}
	PostcopyStuck = &Defect{
		Effect: "unreported failure", Trigger: "a migration cannot switch to post-copy",
		Since: Version{10, 0, 0}, // Sauh uses no post-copy on older versions
		Fixed: []Version{{10, 0, 5}, {10, 2, 0}}, Commit: "725a9e5f78", Minor: true,
	}
)

const (
	useThreads = "uses aio=threads"
	noIOThread = "ignores iothread=1"
)

// All returns the table, beginning with the defects that damage data.
func All() []*Defect {
	return []*Defect{
		MirrorStartLoss, QCOW2Discard, QCOW2ZeroUnmap, QCOW2ZeroLoss, NFSStaleLength, NativeShortRead,
		FUSEWrite, FUSEZeroLoss, IDEReset,
		ChannelTLSCrash, MirrorStartCrash, DrainAbort, GraphHang, PauseLosesInterrupt, URingStall, FirstLimitCrash,
		SCSICancelHang, TrimHang, NFSHang, MirrorResetAbort, CephQueryHang, PostcopyStuck,
	}
}
