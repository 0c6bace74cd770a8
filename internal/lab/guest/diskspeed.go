package guest

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Parameters of the disk benchmark.
const (
	// speedSize is the number of bytes written and read sequentially. They overwrite the end of the ledger partition,
	// which holds the write verification records.
	speedSize  = 64 << 20
	speedBlock = 1 << 20
	speedSmall = 4 << 10
	// speedCount is the number of small writes and reads: enough that the 99th percentile is not a single outlier.
	speedCount = 200
	// speedDepth small requests are kept in flight for speedTime.
	speedDepth, speedTime = 32, 500 * time.Millisecond
)

// DiskSpeed is the response of /disk.
type DiskSpeed struct {
	WriteMiBPS     float64 `json:"write_mib_per_s"` // sequential, 1 MiB at a time, including the final flush
	ReadMiBPS      float64 `json:"read_mib_per_s"`
	SyncWriteMS    float64 `json:"sync_write_ms"` // median of random 4 KiB writes with a flush
	SyncWriteP99MS float64 `json:"sync_write_p99_ms"`
	RandomReadMS   float64 `json:"random_read_ms"` // median of random 4 KiB reads
	// ReadsPerS and WritesPerS count requests of 4 KiB, with 32 in flight.
	ReadsPerS  float64 `json:"reads_per_s"`
	WritesPerS float64 `json:"writes_per_s"`
}

// flushable is the device under test.
type flushable interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
}

// measureDevice measures the disk that holds the ledger.
func measureDevice(ctx context.Context, device string) (DiskSpeed, error) {
	f, err := os.OpenFile(device, os.O_RDWR|unix.O_DIRECT, 0)
	if err != nil {
		return DiskSpeed{}, fmt.Errorf("open disk: %w", err)
	}
	defer f.Close()
	buf, err := alignedMemory(speedBlock)
	if err != nil {
		return DiskSpeed{}, err
	}
	defer func() { _ = unix.Munmap(buf) }()
	return measureSpeed(ctx, &region{section{f, LedgerOffset + LedgerSize - speedSize}}, buf)
}

// region is a part of a disk that can be flushed.
type region struct{ section }

func (r *region) Sync() error { return r.f.Sync() }

// measureSpeed overwrites the first speedSize bytes of dev. buf has speedBlock bytes, aligned as dev requires.
func measureSpeed(ctx context.Context, dev flushable, buf []byte) (s DiskSpeed, err error) {
	source := rand.NewChaCha8([32]byte{}) // reproducible and incompressible
	rng := rand.New(source)
	small := buf[:speedSmall]
	place := func() int64 { return rng.Int64N(speedSize/speedSmall) * speedSmall }

	if s.WriteMiBPS, err = sequential(ctx, dev, buf, func() { _, _ = source.Read(buf) }, dev.WriteAt); err != nil {
		return s, fmt.Errorf("sequential write: %w", err)
	}
	if s.ReadMiBPS, err = sequential(ctx, dev, buf, func() {}, dev.ReadAt); err != nil {
		return s, fmt.Errorf("sequential read: %w", err)
	}
	writes, err := timeEach(ctx, func() error {
		if _, err := dev.WriteAt(small, place()); err != nil {
			return err
		}
		return dev.Sync()
	})
	if err != nil {
		return s, fmt.Errorf("write and flush: %w", err)
	}
	reads, err := timeEach(ctx, func() error {
		_, err := dev.ReadAt(small, place())
		return err
	})
	if err != nil {
		return s, fmt.Errorf("random read: %w", err)
	}
	s.SyncWriteMS, s.SyncWriteP99MS, s.RandomReadMS = writes[speedCount/2], writes[speedCount*99/100],
		reads[speedCount/2]
	if s.ReadsPerS, err = inParallel(ctx, buf, dev.ReadAt); err != nil {
		return s, fmt.Errorf("parallel reads: %w", err)
	}
	if s.WritesPerS, err = inParallel(ctx, buf, dev.WriteAt); err != nil {
		return s, fmt.Errorf("parallel writes: %w", err)
	}
	return s, nil
}

// inParallel keeps speedDepth small requests in flight, and returns how many complete per second.
func inParallel(ctx context.Context, buf []byte, do func([]byte, int64) (int, error)) (float64, error) {
	var done atomic.Int64
	var workers sync.WaitGroup
	errs, begin := make([]error, speedDepth), time.Now()
	for i := range speedDepth {
		workers.Go(func() {
			rng := rand.New(rand.NewChaCha8([32]byte{byte(i)}))
			for errs[i] == nil && time.Since(begin) < speedTime {
				_, err := do(buf[i*speedSmall:][:speedSmall], rng.Int64N(speedSize/speedSmall)*speedSmall)
				errs[i] = firstError(err, ctx.Err())
				done.Add(1)
			}
		})
	}
	workers.Wait()
	return float64(done.Load()) / time.Since(begin).Seconds(), cmp.Or(errs...)
}

// sequential applies do to all of dev, one buffer at a time, and returns MiB/s. The time includes the final flush but
// not prepare.
func sequential(
	ctx context.Context, dev flushable, buf []byte, prepare func(), do func([]byte, int64) (int, error),
) (float64, error) {
	var took time.Duration
	for off := int64(0); off < speedSize; off += speedBlock {
		prepare()
		begin := time.Now()
		if _, err := do(buf, off); err != nil || ctx.Err() != nil {
			return 0, firstError(err, ctx.Err())
		}
		took += time.Since(begin)
	}
	begin := time.Now()
	err := dev.Sync()
	took += time.Since(begin)
	return (speedSize >> 20) / took.Seconds(), err
}

// firstError returns a, or b if a is nil.
func firstError(a, b error) error {
	if a != nil {
		return a
	}
	return b
}

// timeEach calls f speedCount times and returns the durations in ms, in ascending order.
func timeEach(ctx context.Context, f func() error) ([]float64, error) {
	var took []float64
	for range speedCount {
		begin := time.Now()
		if err := firstError(f(), ctx.Err()); err != nil {
			return nil, err
		}
		took = append(took, float64(time.Since(begin))/float64(time.Millisecond))
	}
	slices.Sort(took)
	return took, nil
}

func (g *Guest) diskSpeed(w http.ResponseWriter, r *http.Request) {
	if g.measureDisk == nil {
		http.Error(w, "the disk benchmark requires a guest that booted from its own disk", http.StatusNotImplemented)
		return
	}
	s, err := g.measureDisk(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(s) // the client has gone if this fails
}
