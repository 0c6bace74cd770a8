package syncrep

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
)

const (
	// readExport is the export through which a scan reads the guest's disk.
	readExport = "sauh-sync-read"
	// scanBitmap is the copy of a bitmap that a scan exports.
	scanBitmap = "sauh-sync-scan"
	// scanners is the number of batches in progress, which hides the latency of the disks and the network.
	scanners = 4
)

// scan finds the blocks in which a disk and its replica differ, while the guest writes to both.
type scan struct {
	*session
	conn *connection
	disk disk
	// bitmap limits the scan to the blocks that it marks; "" is all.
	bitmap string
	// onDifference is called concurrently with runs of adjacent blocks that differ, or that the guest has just written.
	// Either all blocks of a run are zero, or none.
	onDifference func(ctx context.Context, w *nbd.Window, data []byte, offset int64, zero bool) error
	// onSpanDone is called after each span (see spanSize) that had blocks to compare, before w is closed.
	onSpanDone func(ctx context.Context, w *nbd.Window) error
	// onProgress is called with the number of bytes scanned since the last call.
	onProgress func(bytes int64)

	offset int64 // the start of the first span that is not complete
}

// overlay is the node that a scan exports if the disk is below a FUSE export.
func (d disk) overlay() string { return "sync-read-" + d.Disk }

// endScan removes what a scan has left. It is idempotent.
func (d disk) endScan(ctx context.Context) error {
	return errors.Join(d.qemu.Unexport(ctx, readExport), d.qemu.RemoveBitmap(ctx, d.bitmap(scanBitmap)),
		d.qemu.RemoveNode(ctx, d.overlay()))
}

// run continues the scan.
func (s *scan) run(ctx context.Context) (err error) {
	qemu, frozen := s.disk.qemu, s.disk.bitmap(scanBitmap)
	if err := s.disk.endScan(ctx); err != nil {
		return err
	}
	defer func() {
		// Use a short timeout: QEMU may be blocked on held writes, and their release must not wait for this cleanup.
		// The next scan or detach repeats it.
		short, cancel := context.WithTimeout(context.WithoutCancel(ctx), reconcileInterval)
		defer cancel()
		_ = s.disk.endScan(short)
	}()
	export, metaContexts := block.Export{ID: readExport, Node: s.disk.Node}, []string{nbd.Allocation}
	if s.bitmap != "" {
		// A transaction drains first, so the bitmap has every write that the relay, which forwards writes to the
		// replica, has acknowledged without the replica.
		if err := qemu.Transaction(ctx, s.disk.bitmap(s.bitmap).CopyTo(scanBitmap, false)...); err != nil {
			return err
		}
		export.Bitmaps, metaContexts = []block.Bitmap{frozen}, append(metaContexts, nbd.Dirty(scanBitmap))
	} else if err := qemu.Drain(ctx); err != nil {
		// otherwise, such a write could still fill a block that is mapped as a hole
		return err
	}
	if qemu.dir != "" {
		export.Node = s.disk.overlay()
		if err := qemu.AddOverlay(ctx, export.Node, s.disk.Node, qemu.dir); err != nil {
			return err
		}
	}
	conns, err := qemu.Connect(ctx, qemu.socket, scanners)
	if err != nil {
		return err
	}
	defer block.CloseAll(conns)
	defer context.AfterFunc(ctx, func() { block.CloseAll(conns) })()
	if err := qemu.Export(ctx, export); err != nil {
		return err
	}
	images := make([]*nbd.Conn, len(conns))
	for i, conn := range conns {
		if images[i], err = nbd.Open(ctx, conn, export.Node, metaContexts...); err != nil {
			return err
		}
	}
	for ; s.offset < s.disk.size; s.offset += spanSize {
		if err := s.span(ctx, images); err != nil {
			return err
		}
	}
	return nil
}

// candidates returns the offsets of the current span's blocks that may differ.
func (s *scan) candidates(ctx context.Context, image *nbd.Conn) (offsets []int64, err error) {
	var dirty blockMap
	if s.bitmap != "" {
		if dirty, err = mapBlocks(image, nbd.Dirty(scanBitmap), s.offset, s.disk.size, isDirty); !slices.Contains(dirty,
			1) {
			return nil, err
		}
	}
	here, err := mapBlocks(image, nbd.Allocation, s.offset, s.disk.size, isData)
	if err != nil {
		return nil, err
	}
	there, err := s.Service.call[blockMap](ctx, s.job.Target, mapPath, s.request([]int64{s.offset}))
	if err == nil && len(there) != len(here) {
		err = errors.New("the replica sent a malformed block map")
	}
	for i := 0; err == nil && i < len(here); i++ {
		if here[i]|there[i] != 0 && (dirty == nil || dirty[i] != 0) {
			offsets = append(offsets, s.offset+int64(i)*blockSize)
		}
	}
	return offsets, err
}

func (s *scan) request(offsets []int64) readRequest {
	return readRequest{VMID: s.id, Token: s.conn.Token, Key: s.disk.Disk, Offsets: offsets}
}

func (s *scan) span(ctx context.Context, images []*nbd.Conn) error {
	length := min(spanSize, s.disk.size-s.offset)
	offsets, err := s.candidates(ctx, images[0])
	if err != nil {
		return err
	}
	if s.onProgress(length - int64(len(offsets))*blockSize); len(offsets) == 0 {
		return nil
	}
	w := s.conn.Window(s.disk.Disk, s.offset, length)
	defer w.Close()
	if err := s.disk.qemu.Drain(ctx); err != nil {
		return err
	}
	batches := slices.Collect(slices.Chunk(offsets, batchBlocks))
	group, working := errgroup.WithContext(ctx)
	for n, image := range images {
		group.Go(func() (err error) {
			for i := n; i < len(batches) && err == nil; i += len(images) {
				err = s.batch(working, w, image, batches[i])
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return s.onSpanDone(ctx, w)
}

// digests returns the digests of the replica's blocks at the given offsets.
func (s *scan) digests(ctx context.Context, offsets []int64) (all []digest, err error) {
	joined, err := s.Service.call[[]byte](ctx, s.job.Target, digestsPath, s.request(offsets))
	if err != nil {
		return nil, err
	}
	if len(joined) != len(offsets)*len(digest{}) {
		return nil, errors.New("the replica sent malformed checksums")
	}
	for one := range slices.Chunk(joined, len(digest{})) {
		all = append(all, digest(one))
	}
	return all, nil
}

func (s *scan) batch(ctx context.Context, w *nbd.Window, image *nbd.Conn, offsets []int64) error {
	replicaSums, err := s.digests(ctx, offsets)
	if err != nil {
		return err
	}
	return readRuns(image, offsets, s.disk.size, func(data []byte, offset int64) error {
		defer s.onProgress(storage.RoundUp(int64(len(data)), blockSize))
		from, zero := 0, false // the blocks from this offset on differ, and have not been reported yet
		report := func(to int) error {
			if from >= to {
				return nil
			}
			return s.onDifference(ctx, w, data[from:to], offset+int64(from), zero)
		}
		for at := 0; at < len(data); at += blockSize {
			localSum := digestOf(data[at:min(at+blockSize, len(data))])
			same, empty := localSum == replicaSums[0], localSum == digest{}
			if replicaSums = replicaSums[1:]; same || empty != zero {
				if err := report(at); err != nil {
					return err
				}
				from, zero = at, empty
			}
			if same {
				from += blockSize
			}
		}
		return report(len(data))
	})
}
