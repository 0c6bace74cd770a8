package block

import (
	"cmp"
	"context"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/qemubug"
)

const (
	// sparseMinimum is the disk size from which it matters that a full mirror writes metadata for every hole.
	sparseMinimum = 32 << 30
	// scanNode is the target of a trial scan. It discards what it gets.
	scanNode = "sauh-scan"
	// scanLimit bounds a scan, which reports no progress.
	scanLimit = 5 * time.Second
)

// startSparse starts a mirror that skips the unallocated clusters of a large qcow2 image, and leaves the job paused.
// It reports false, and leaves no job, unless that is safe and the scan is quick.
func (m Monitor) startSparse(ctx context.Context, j Mirror) (started bool, err error) {
	if ok, err := m.canMirrorSparsely(ctx, j); !ok || err != nil {
		return false, err
	}
	if err := m.Reopen(ctx, j.target("unmap", "unmap")); err != nil {
		return false, err
	}
	if _, started, err = m.scan(ctx, j); err != nil {
		return false, err
	}
	if !started {
		return false, m.Drop(ctx, j.ID)
	}
	if _, err := m.sendAndAwait(ctx, "job-pause", j.ID, "paused", "standby"); err != nil {
		return false, err
	}
	return true, m.setSpeed(ctx, j.ID, j.Bandwidth)
}

// canMirrorSparsely reports whether the unallocated clusters of the source are zeroes, and the target has no allocated
// ones.
func (m Monitor) canMirrorSparsely(ctx context.Context, j Mirror) (bool, error) {
	if !qemubug.Version(j.Version).Supported() { // it could miss a write during the scan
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
	if err := m.RemoveNode(ctx, scanNode); err != nil { // left by a Sauh node agent that exited during a trial scan
		return false, err
	}
	null := map[string]any{"driver": "null-co", "node-name": scanNode, "size": size}
	if err := m.AddNode(ctx, null); err != nil {
		return false, err
	}
	job, ended, err := m.scan(ctx, Mirror{ID: j.ID, Source: target, Target: null, Bandwidth: 1})
	return ended && job.Total == 0, cmp.Or(err, m.Drop(ctx, j.ID), m.RemoveNode(ctx, scanNode))
}

// scan starts a mirror of the allocated clusters that stops after one buffer. It reports whether the job has found them
// all within scanLimit.
func (m Monitor) scan(ctx context.Context, j Mirror) (job Job, ended bool, err error) {
	if err := m.start(ctx, j, "top", 1); err != nil {
		return Job{}, false, err
	}
	began := time.Now()
	job, err = m.await(ctx, j.ID, func(job Job) bool {
		ended = isRecording(job)
		return ended || time.Since(began) > scanLimit
	})
	return job, ended && err == nil, err
}
