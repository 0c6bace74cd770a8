package block

import (
	"cmp"
	"context"
	"slices"
	"time"
)

const (
	// sparseMinimum is the disk size from which it matters that a full mirror writes metadata for every hole.
	sparseMinimum = 32 << 30
	// scanNode is the target of a trial scan. It discards what it gets.
	scanNode = "sauh-scan"
	// firstScanLimit bounds the scan that loads an image's metadata into QEMU's cache.
	firstScanLimit = 5 * time.Second
	// quickScan is the longest trial scan after which the guest is paused for the real one, for at most twice that.
	quickScan = 100 * time.Millisecond
)

// startSparse starts a mirror that skips the unallocated clusters of a large qcow2 image, and leaves the job paused.
// It reports false, and leaves no job, unless that is safe and pauses the guest only briefly.
func (m Monitor) startSparse(ctx context.Context, j Mirror) (started bool, err error) {
	if ok, err := m.suitsSparse(ctx, j); !ok || err != nil {
		return false, err
	}
	if err := m.Reopen(ctx, j.target("unmap", "unmap")); err != nil {
		return false, err
	}
	err = j.pause(ctx, func(ctx context.Context, j Mirror) (err error) {
		_, started, err = m.scan(ctx, j, 2*quickScan)
		return err
	})
	if err != nil {
		return false, err
	}
	if !started { // the guest writes again, and the scan would miss that
		return false, m.Drop(ctx, j.ID)
	}
	if _, err := m.advance(ctx, "job-pause", j.ID, "paused", "standby"); err != nil {
		return false, err
	}
	return true, m.setSpeed(ctx, j.ID, j.Bandwidth)
}

// suitsSparse reports whether the unallocated clusters of the source are zeroes, the target has no allocated ones, and
// the source can be scanned quickly.
func (m Monitor) suitsSparse(ctx context.Context, j Mirror) (bool, error) {
	if !ChangesMode(j.Version) {
		return false, nil
	}
	type image struct {
		Node
		Driver       string `json:"drv"`
		BackingDepth int    `json:"backing_file_depth"`
	}
	var nodes []image
	err := m.do(ctx, "query-named-block-nodes", nil, &nodes) // the flat list has a depth of 0 for every node
	target, _ := j.Target["node-name"].(string)
	var size int64
	for _, name := range []string{j.Source, target} {
		i := slices.IndexFunc(nodes, func(n image) bool { return n.Name == name })
		if i < 0 || nodes[i].Driver != "qcow2" || nodes[i].BackingDepth != 0 || nodes[i].Image.Size < sparseMinimum {
			return false, err
		}
		size = nodes[i].Image.Size
	}
	if err := m.RemoveNode(ctx, scanNode); err != nil { // of an agent that exited during a trial
		return false, err
	}
	null := map[string]any{"driver": "null-co", "node-name": scanNode, "size": size}
	if err := m.AddNode(ctx, null); err != nil {
		return false, err
	}
	trial := func(node string, limit time.Duration) (job Job, ended bool) {
		if err == nil {
			job, ended, err = m.scan(ctx, Mirror{ID: j.ID, Source: node, Target: null, Version: j.Version, Bandwidth: 1}, limit)
			err = cmp.Or(err, m.Drop(ctx, j.ID))
		}
		return job, ended && err == nil
	}
	job, ok := trial(target, firstScanLimit)
	ok = ok && job.Total == 0
	for _, limit := range []time.Duration{firstScanLimit, quickScan} {
		if ok {
			_, ok = trial(j.Source, limit)
		}
	}
	return ok, cmp.Or(err, m.RemoveNode(ctx, scanNode))
}

// scan starts a mirror of the allocated clusters that stops after one buffer. It reports whether the job has found them
// all within the limit; from then on, it records every write.
func (m Monitor) scan(ctx context.Context, j Mirror, limit time.Duration) (job Job, ended bool, err error) {
	if err := m.start(ctx, j, "top", 1); err != nil {
		return Job{}, false, err
	}
	began := time.Now()
	job, err = m.await(ctx, j.ID, func(job Job) bool {
		ended = job.Total > 0 || job.Status == Ready
		return ended || time.Since(began) > limit
	})
	return job, ended && err == nil, err
}
