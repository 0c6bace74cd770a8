package integrity

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"time"
)

// Config describes the region of a guest's disk that the workload owns.
type Config struct {
	// Target is the guest's address. The port defaults to 80.
	Target string
	// Device is /dev/vdX, /dev/sdX or a path that ends in [FileName].
	Device string
	// Offset and Size are in bytes, and multiples of [ClusterSize].
	Offset, Size int64
	// OldClusters is how many clusters of initial ("old") data Prepare spreads evenly over the upper 84% of the region.
	OldClusters int
	// Seed selects the requests. Their interleaving is up to the guest.
	Seed uint64
	// Wipe zeroes the region first, which may allocate it. Without it, the region must be blank.
	Wipe bool
	// Dial defaults to that of a net.Dialer. It is called from several goroutines.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

const (
	// batchSize requests are sent at once when no writer is running, and batchTimeout ends a hang of one batch.
	batchSize    = 64
	batchTimeout = 2 * time.Minute
)

// Disk is the client's record of what the region holds. Call Start, Stop and Verify in turn, from one goroutine.
type Disk struct {
	config Config
	layout *layout
	state  state
}

// Prepare writes and flushes the old data.
func Prepare(ctx context.Context, c Config) (*Disk, error) {
	if c.Offset < 0 || c.Offset%ClusterSize != 0 || c.Size%ClusterSize != 0 ||
		c.OldClusters < 2 || c.Size/ClusterSize < 4*int64(c.OldClusters) {
		return nil, fmt.Errorf("region of %d bytes at offset %d with %d old clusters: use multiples of 64 KiB, "+
			"at least 2 old clusters, and 256 KiB or more for each", c.Size, c.Offset, c.OldClusters)
	}
	if _, _, err := net.SplitHostPort(c.Target); err != nil {
		c.Target = net.JoinHostPort(c.Target, "80")
	}
	if c.Dial == nil {
		c.Dial = new(net.Dialer).DialContext
	}
	d := &Disk{config: c, layout: newLayout(c, rand.Uint64()), state: state{}}
	cn, err := c.connect(ctx, batchTimeout)
	if err != nil {
		return nil, err
	}
	defer cn.close()
	if err := d.seed(cn); err != nil {
		return nil, fmt.Errorf("prepare %s in guest %s: %w", c.Device, c.Target, err)
	}
	return d, nil
}

func (d *Disk) seed(cn *conn) error {
	const wipeBlocks = 256 << 20 / BlockSize // a slow disk writes this within batchTimeout
	end := d.layout.end * clusterBlocks
	for b := d.layout.first * clusterBlocks; d.config.Wipe && b < end; b += wipeBlocks {
		if _, err := cn.do(request{Verb: verbWipe, Block: b, Count: min(wipeBlocks, end-b)}); err != nil {
			return err
		}
	}
	writes := d.layout.oldData(d.config.OldClusters)
	found, err := d.read(cn)
	if err != nil {
		return err
	}
	for block, c := range found {
		if c != (content{}) {
			return fmt.Errorf("offset %#x is not blank: use a new disk, or wipe it", block*BlockSize)
		}
	}
	for batch := range slices.Chunk(append(writes, request{Verb: verbFlush}), batchSize) {
		if _, err := cn.do(batch...); err != nil {
			return err
		}
		for _, r := range batch {
			d.state.apply(r)
		}
	}
	return nil
}

// Grow extends the region by whole clusters, after the disk was resized. It fails until the guest sees the new size.
func (d *Disk) Grow(ctx context.Context, clusters uint32) error {
	grown := d.config
	grown.Size += int64(clusters) * ClusterSize
	cn, err := grown.connect(ctx, batchTimeout)
	if err != nil {
		return err
	}
	cn.close()
	d.config = grown
	d.layout.end += int64(clusters)
	return nil
}

// UsedBytes is the size of all clusters that the workload has ever changed.
func (d *Disk) UsedBytes() int64 { return int64(len(d.layout.used)) * ClusterSize }

// Verify flushes and reads the disk, and compares it with want. The next Start continues from what it found.
// An error means that the disk could not be read; the call can be repeated.
func (d *Disk) Verify(ctx context.Context, want Expectation) (Report, error) {
	report, next, err := d.verify(ctx, d.config, want)
	if err == nil {
		d.state = next
	}
	return report, err
}

// VerifyCopy is Verify for a copy, which a guest at the same address has as device. It does not affect the next Start.
func (d *Disk) VerifyCopy(ctx context.Context, device string, want Expectation) (Report, error) {
	c := d.config
	c.Device = device
	report, _, err := d.verify(ctx, c, want)
	return report, err
}

func (d *Disk) verify(ctx context.Context, c Config, want Expectation) (Report, state, error) {
	cn, err := c.connect(ctx, batchTimeout)
	if err != nil {
		return Report{}, nil, err
	}
	defer cn.close()
	found, err := d.read(cn)
	if err != nil {
		return Report{}, nil, fmt.Errorf("read %s in guest %s: %w", c.Device, c.Target, err)
	}
	report, next := want.check(found, cn.boot)
	return report, next, nil
}

// read returns the contents of every used cluster, and of the block on either side of it.
func (d *Disk) read(cn *conn) (map[int64]content, error) {
	requests := []request{{Verb: verbFence}}
	for _, cluster := range slices.Sorted(maps.Keys(d.layout.used)) {
		from := max(cluster*clusterBlocks-1, d.layout.first*clusterBlocks)
		to := min((cluster+1)*clusterBlocks+1, d.layout.end*clusterBlocks)
		requests = append(requests, request{Verb: verbRead, Block: from, Count: to - from})
	}
	found := map[int64]content{}
	for batch := range slices.Chunk(requests, batchSize) {
		contents, err := cn.do(batch...)
		if err != nil {
			return nil, err
		}
		for _, r := range batch {
			for i, c := range contents[:r.Count] {
				found[r.Block+int64(i)] = c
			}
			contents = contents[r.Count:]
		}
	}
	return found, nil
}
